"""How safe disks, servers and routers are, and what the loss of hosts would do to them."""
