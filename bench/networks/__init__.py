"""Project networks on libvirt hosts: their throughput, and how fast a rule change takes effect."""
