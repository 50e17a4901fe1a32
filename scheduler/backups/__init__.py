"""Backups of servers and volumes: their format in the object store, and when they are made and deleted."""
