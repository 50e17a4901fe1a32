"""Restarting the servers of lost hosts elsewhere, and letting hosts rejoin. See docs/decisions/hosts-witness-failures.md."""
