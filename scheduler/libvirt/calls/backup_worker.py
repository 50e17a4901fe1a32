"""How to reach a host's backup worker: the process that has the object store open. See `scheduler.libvirt.backup_worker`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from scheduler.libvirt.wire import UNIX

SOCKET: Final = "backup-worker.sock"
"""In the host's folder. The agent keeps it open, and a connection starts the worker."""
READY: Final = b"ready"
PING: Final = b"?"
"""After READY, the agent sends it on the same socket from time to time, and the worker sends it back."""
NO_WORKER: Final = "NO_WORKER"
"""The code of a Refused that means: this host has no settings for the object store, and so no worker."""


def worker_address(host_folder: Path) -> str:
    """Return the address at which the processes of a host call its worker."""
    return f"{UNIX}{host_folder.absolute() / SOCKET}"
