"""Backups of servers, beside restic."""
