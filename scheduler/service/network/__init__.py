"""The handlers of requests about networks and load balancers."""
