"""The part of the libvirt driver that runs in the controller."""
