"""Writes and deletes objects, with their versions and parts."""
