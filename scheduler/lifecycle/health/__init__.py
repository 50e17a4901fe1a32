"""What is down in the whole cloud, and what the loss of hosts would do to servers and routers."""
