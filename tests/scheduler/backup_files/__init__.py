"""Single files from backups: the parts that need no VM."""
