"""The settings of one host's disk service."""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from scheduler.libvirt.master_keys import LoadMasterKeys, no_master_keys


@dataclass(frozen=True)
class WorkerSettings:
    """When and how the service starts processes for busy disks."""

    command: tuple[str, ...]
    """It gets an `Assignment` in JSON as one more argument."""
    environment: Mapping[str, str]
    """On top of the service's own."""
    has_same_code: Callable[[], bool]
    """Whether the program's files are still those that the service has loaded. It blocks."""
    count_max: int
    busy_per_s: float
    quiet_s: float


@dataclass(frozen=True)
class DiskServiceSettings:
    """The rest comes from the agent: see `Configure`."""

    name: str
    folder: Path
    """The host's folder, as the agent has it."""
    listen: str
    """`HOST:PORT` for the other hosts' disk services."""
    nbd_socket: Path
    """The socket for QEMU, which needs a path of at most 107 bytes. The socket gets the group of `folder`."""
    boot_file: Path | None = None
    """New content in it counts as a new boot."""
    node_list_file: Path | None = None
    """Where the list of nodes is, or will be. Only its existence matters: see export_names.py."""
    load_master_keys: LoadMasterKeys = no_master_keys
    nbd_listener: socket.socket | None = None
    """Listens at `nbd_socket` already, and outlives the service. Without it the service makes its own."""
    is_replaced: Callable[[], bool] = lambda: False
    """Asked at the service's end: whether the next one starts at once, so that guests wait for this one to go."""
    workers: WorkerSettings | None = None
    """Without them, all disks stay in the service."""
