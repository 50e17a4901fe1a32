"""Servers, key pairs, server groups, volumes and backup schedules."""
