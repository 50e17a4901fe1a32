"""Reads objects: their preconditions, links and bytes."""
