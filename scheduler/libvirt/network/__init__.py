"""The network agent: it runs as root on each host, and makes the kernel agree with the plan.

The design is in docs/decisions/a-namespace-for-each-network.md.
"""
