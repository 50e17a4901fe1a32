"""One IP address for clients, which follows a healthy node."""
