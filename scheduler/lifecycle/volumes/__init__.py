"""Requests about volumes, and the limits of their disks."""
