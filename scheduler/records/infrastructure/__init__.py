"""The records that describe hosts, pools and physical machines, and the controllers' attempts at work."""
