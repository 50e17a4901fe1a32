"""The records of networks, load balancers and bandwidth limits."""
