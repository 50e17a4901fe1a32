"""The handlers of requests about volumes, storage and backups."""
