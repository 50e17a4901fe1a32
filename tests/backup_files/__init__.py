"""Single files from backups, with real file systems and real VMs. These tests run only at full size."""
