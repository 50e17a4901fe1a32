"""Requests to take over VMs and disks that have no record."""
