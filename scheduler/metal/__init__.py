"""Physical machines: inspected, deployed and made nodes by an installer; see docs/decisions/orders-name-one-boot.md."""
