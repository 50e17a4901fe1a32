"""Servers that leave their host or zone for a while, and return."""
