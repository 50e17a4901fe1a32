"""Builds the installer's ramdisk, its ISO and the node's system from Debian's packages."""
