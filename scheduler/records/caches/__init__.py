"""Records in memory, of which only the changed ones are read again."""
