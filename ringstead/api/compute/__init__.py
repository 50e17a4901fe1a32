"""OpenStack Compute v2.1."""
