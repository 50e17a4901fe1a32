"""The records of stacks, alarms and managed databases."""
