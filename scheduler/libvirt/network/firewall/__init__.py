"""What a host enforces with nftables: anti-spoofing, security groups, and who may send into an overlay."""
