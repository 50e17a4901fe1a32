"""Calls for when another host has failed. `from_hosts` are hosts that are off, or are known not to run the server.

`silent_hosts` may still run it. Only disks on the ring are taken from them, since only those shut their last holder out.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.libvirt.model import Disk, Vm
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Probe(Call[bool]):
    """Whether the machine of another agent answers, seen from here."""

    changes = False

    address: str


@dataclass(frozen=True)
class TakeDisks(Call[None]):
    """Become the holder of a server's disks, on all shared storage that this host reaches."""

    server_id: str
    from_hosts: tuple[str, ...]
    as_home: bool = False
    """Only if this host still has the VM, and is not moving it."""
    silent_hosts: tuple[str, ...] = ()
    ring_disks: tuple[tuple[str, str, int], ...] = ()
    """As in `TakeOver`."""


@dataclass(frozen=True)
class TakeOver(Call[None]):
    """Take a VM's disks, and then become its home. Raises NextHost, and TryAgain if another host holds a disk."""

    vm: Vm
    from_hosts: tuple[str, ...]
    nvram: bytes = field(default=b"", repr=False)
    silent_hosts: tuple[str, ...] = ()
    ring_disks: tuple[tuple[str, str, int], ...] = ()
    """Id, holder and epoch of its disks on the ring, as the caller saw them. Only such a disk is taken: this call may be
    served late, when one of `from_hosts` has become the server's home."""
    is_unasked: bool = False
    """No operator has asked for it. It is refused unless this host, too, has long heard nothing of `silent_hosts`."""
    is_home: bool = False
    """`nvram` is from this host's own report, so its files are at least as new, and stay."""
    stalled_on: tuple[str, str, str] | None = None
    """Uuid, name and address of one of `silent_hosts` whose agent answers. In place of its silence, that agent must confirm
    that the guest still waits for its disks. Release 0.4 ignores this, and demands the silence of its disk service."""


@dataclass(frozen=True)
class DiscardLeftover(Call[None]):
    """Take and delete the copy that a conversion has left on the ring, with its snapshots, if its record is still `seen`."""

    seen: Disk


@dataclass(frozen=True)
class FreeDisk(Call[None]):
    """Release a shared disk that a dead host holds for that server, or for none."""

    sr: str
    disk_id: str
    server_id: str
    from_host: str


@dataclass(frozen=True)
class Forget(Call[None]):
    """Stop a VM that has another home by now, and remove its record if that is not newer. No disk is touched."""

    server_id: str
    uuid: str
    epoch_max: int
