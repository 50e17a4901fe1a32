"""Limits on what a bucket or a project may store."""
