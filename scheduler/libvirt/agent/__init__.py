"""What runs on a libvirt host: its VMs, its storage, and the answers to calls. Only this package imports libvirt."""
