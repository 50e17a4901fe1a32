"""Managed databases: instances that converge to their records, their guests, and their backups."""
