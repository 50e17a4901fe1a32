"""What a cluster needs besides its objects, kept safe: the replicated database of the scheduler, and backups."""
