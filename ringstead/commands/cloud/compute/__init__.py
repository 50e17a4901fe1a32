"""The commands for servers."""
