"""Pages about who may do what: users, projects, keys, policies and the audit log."""
