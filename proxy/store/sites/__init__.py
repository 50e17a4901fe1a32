"""What the store keeps for replication to another site: rules, queued changes, copies, and the marks of replicas."""
