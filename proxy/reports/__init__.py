"""What buckets report about themselves: event notifications, access logs and inventories."""
