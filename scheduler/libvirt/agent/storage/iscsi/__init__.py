"""Disks as extents of one iSCSI LUN."""
