"""The Load Balancer API (Octavia v2), and as much of the Key Manager API (Barbican) as its certificates need."""
