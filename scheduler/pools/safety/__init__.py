"""How safe the disks of servers and volumes are: each one, and all disks on the ring together."""
