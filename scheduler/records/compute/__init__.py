"""The records around servers and images. Those of servers and images themselves are in `scheduler.records.types`."""
