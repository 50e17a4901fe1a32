"""The verbs of `Hypervisor` for libvirt hosts, one file for each subject: they find the right host and call its agent."""
