"""Networks, addresses, security groups and routers. The design is in docs/decisions/network-cards-carry-their-rules.md."""
