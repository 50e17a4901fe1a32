"""Backups of control data that the cluster makes by itself: the schedule, the ledger, one run, and what starts it."""
