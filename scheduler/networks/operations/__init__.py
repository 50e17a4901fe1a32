"""Networking where it meets pools and tasks: requests, the choice of hosts, and keeping pools up to date."""
