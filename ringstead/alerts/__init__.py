"""Alerts: what `ringstead status` finds is sent to mail servers and webhooks."""
