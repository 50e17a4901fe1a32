"""Brings the cloud to the state that a stack wants. `runner.py` is the entry; see docs/decisions/stacks-converge.md."""
