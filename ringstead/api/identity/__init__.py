"""OpenStack Identity v3."""
