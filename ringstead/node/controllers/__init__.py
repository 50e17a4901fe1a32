"""The controllers of a cluster of nodes: where they run, and how every node reaches the active one."""
