"""The load of hosts and servers: sampled in the background, and kept in memory for a day."""
