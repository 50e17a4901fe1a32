"""Stacks: sets of resources that a template describes. See docs/decisions/stacks-converge.md."""
