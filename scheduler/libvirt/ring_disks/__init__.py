"""Disks on the ring: the disk service of a libvirt host. See docs/decisions/disks-on-the-ring.md."""
