"""The backups of managed databases in the object store; see docs/decisions/restores-read-a-view.md."""
