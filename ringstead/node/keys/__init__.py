"""Which nodes are accepted, and how the cluster key is rotated and spread."""
