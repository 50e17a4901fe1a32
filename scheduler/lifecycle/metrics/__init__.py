"""The load of hosts, servers, volumes and load balancers: a day in memory, and 13 months in the object store."""
