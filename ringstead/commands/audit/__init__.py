"""Records commands in the audit log. No command has code of its own for that."""
