"""Which host runs each router and load balancer. The hosts agree on it without the controller.

The design is in docs/decisions/hosts-lease-routers.md.
"""
