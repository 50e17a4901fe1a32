"""Connections, transactions and statements, alike for SQLite and PostgreSQL. `scheduler.records` has the tables."""
