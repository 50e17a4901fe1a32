"""The commands for volumes, storage and backups."""
