"""Emulated machines that a cluster installs, as it would physical ones."""
