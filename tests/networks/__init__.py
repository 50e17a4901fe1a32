"""Projects' networks from request to packet: the real service, driver and network agents, without libvirt."""
