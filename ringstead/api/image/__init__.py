"""OpenStack Image v2 (Glance)."""
