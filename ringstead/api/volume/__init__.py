"""OpenStack Block Storage v3."""
