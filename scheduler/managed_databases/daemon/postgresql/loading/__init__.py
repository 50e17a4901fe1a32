"""Loads the SQL of pg_dump: the copy for a new major version, and a user's import."""
