"""Single files from backups, read by a temporary VM, the *file reader*. See docs/decisions/a-vm-reads-backups.md."""
