"""Alarms on metrics, events and the members of load balancers: their rules, their evaluation and their actions."""
