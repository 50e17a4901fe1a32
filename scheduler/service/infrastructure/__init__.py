"""The handlers of requests about pools, hosts and zones."""
