"""The VMs that read files from backups, on their host. See docs/decisions/a-vm-reads-backups.md."""
