"""The records of backups, volume types and their limits."""
