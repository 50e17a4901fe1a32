"""The files that `server import` reads: OVA and OVF with VMDK disks, and Proxmox's VMA. Each is read once, front to back."""
