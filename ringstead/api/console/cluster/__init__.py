"""Pages about the cluster: its health, topology, devices, hosts and services."""
