"""Leases, and work that kills controllers."""
