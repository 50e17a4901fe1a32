"""What the store keeps for replication to another site: queued changes, the ledger of copies, and sync keys."""
