"""A host's backup worker: the process that moves data between its disks and the object store.

The agent starts it (`scheduler.libvirt.agent.backup_worker`). Any process of the host may call it at `worker_address`.
"""
