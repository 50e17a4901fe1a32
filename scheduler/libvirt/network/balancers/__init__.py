"""Load balancers on a host: HAProxy for TCP, HTTP and TLS, and nftables for UDP."""
