"""Networks, addresses, security groups and routers. The design is in docs/decisions/nics-carry-their-rules.md."""
