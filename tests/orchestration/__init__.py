"""Outside judges of stacks and alarms: the Tempest plugins, the usual clients, and real Heat."""
