"""Tests of the engine that runs stacks."""
