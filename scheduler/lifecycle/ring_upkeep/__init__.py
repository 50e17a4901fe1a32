"""The controller's care of disks on the ring: it configures the hosts, and replaces copies."""
