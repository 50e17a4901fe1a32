"""The program in the installer's ramdisk, and a new node's first boot. Both have only Python's standard library."""
