"""The benchmark of disks on the ring: `python -m bench.disks`."""
