"""Requests about backups, restores and schedules, and the planner that makes them on time."""
