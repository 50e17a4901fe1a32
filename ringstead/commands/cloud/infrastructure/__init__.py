"""The commands for pools, hosts, zones and controllers."""
