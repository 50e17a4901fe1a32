"""`ringstead database`: managed PostgreSQL."""
