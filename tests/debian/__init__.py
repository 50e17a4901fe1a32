"""A whole Debian machine under QEMU, with systemd and AppArmor."""
