"""The daemons of a node: one file for each, and what they share."""
