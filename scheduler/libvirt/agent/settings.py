"""The settings of one host's agent."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from scheduler.libvirt.calls.checks import KeyDrive
from scheduler.libvirt.master_keys import LoadMasterKeys, no_master_keys


@dataclass(frozen=True)
class WorkerCommand:
    """How the agent starts its backup worker.

    It adds two arguments: the descriptors of the listening socket, and of one to which the worker writes `READY`, or why
    it cannot start.
    """

    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    """In addition to the agent's."""


@dataclass(frozen=True)
class AgentSettings:
    """Nothing here imports libvirt."""

    name: str
    folder: Path
    """Where the records of VMs and the local disks are. QEMU must be able to reach it."""
    listen: str
    """`HOST:PORT` or `unix:PATH`."""
    zone: tuple[int, int] = (1, 1)
    """Region and zone."""
    address: str = ""
    """The machine's IP address in the topology."""
    libvirt_uri: str = ""
    """Empty: Xen's driver on a Xen host, otherwise `qemu:///system`."""
    hypervisor: str = ""
    """`kvm`, `xen` or `emulation`. Empty: the best that works."""
    cpu_model: str = ""
    """The CPU that guests see, by libvirt's name, or `common`. Empty: the host's own, or a fixed one under emulation."""
    bridges: tuple[str, ...] = ()
    """The bridges that servers may be on."""
    network_socket: Path | None = None
    """Where the network agent listens, if the host is to use one."""
    ring_address: str = ""
    """`HOST:PORT` at which other hosts reach this host's disk service. Empty: it has none."""
    migration_folder: Path = Path("/run/ringstead/moves")
    """The folder for QEMU's sockets during a live migration. Source and target need the same path."""
    memory_mib: int = 0
    """The memory that this host counts as its own. 0: all of the machine's."""
    reserved_memory_mib: int = 1024
    """What is kept from guests, for the system and the object store."""
    user_mode_outbound: bool = False
    """Whether guests on the user-mode network may open connections."""
    leases_file: Path | None = None
    """The leases of a dnsmasq on the bridges."""
    boot_file: Path | None = None
    """New content in it counts as a new boot."""
    socket_folder: Path | None = None
    """Where the proxies of this machine listen for relayed connections."""
    key_file: Path | None = None
    """The path of the cluster key, for `Identity.key_file`."""
    find_key_drives: Callable[[Sequence[Path]], tuple[KeyDrive, ...]] | None = None
    """Compares the drives of the key files with those of these folders and of the machine's devices. It blocks."""
    load_master_keys: LoadMasterKeys = no_master_keys
    backup_worker: WorkerCommand | None = None
    """None: the host has no settings for the object store, so backup data passes the controller."""
