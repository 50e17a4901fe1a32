"""Backups, and what else moves the bytes of disks."""
