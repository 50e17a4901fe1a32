"""The driver for libvirt hosts. `controller/` runs in the controller. `agent/`, `network/` and `ring_disks/` are the three
processes of each host. Both sides use `calls/` and the modules here.

libvirt knows one host, so the driver joins the agents into a pool. See docs/decisions/hosts-hold-their-servers.md.
"""
