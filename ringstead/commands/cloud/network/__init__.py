"""The commands for networks and load balancers."""
