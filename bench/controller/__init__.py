"""The controller among many libvirt hosts: `python -m bench.controller`."""
