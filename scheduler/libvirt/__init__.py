"""The driver for libvirt hosts. `driver.py` runs in the controller, and `agent/` on each host.

libvirt knows one host, so the driver joins the agents into a pool. See docs/decisions/hosts-hold-their-servers.md.
"""
