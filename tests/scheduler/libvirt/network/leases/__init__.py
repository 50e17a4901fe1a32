"""Tests of the leases of routers and load balancers."""
