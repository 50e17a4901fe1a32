"""Compute and Block Storage."""
