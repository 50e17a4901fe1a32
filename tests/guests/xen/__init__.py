"""Real Xen inside QEMU, as a host for tests."""
