"""Handlers of the requests about stacks."""
