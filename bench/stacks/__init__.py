"""What stacks and alarms cost, beside real Heat on the same cluster."""
