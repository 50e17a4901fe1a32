"""Real libvirt hosts on one machine, for `ringstead up --hypervisor libvirt` and for tests."""
