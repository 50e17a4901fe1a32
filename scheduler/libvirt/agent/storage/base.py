"""What a host needs of a kind of storage.

A storage keeps each disk's record together with its data, so every host that reaches the data sees who may write it.

Invariants that each kind keeps:
- After a crash at any instruction, a finished disk has its old or its new content and record. A repetition finishes it.
- It deletes only what a record of ours names or marks as ours. What else is there is reported as foreign.
- Storage that is away (not mounted, no answer) raises; it never looks empty.

Methods raise HypervisorError or OSError. Callers hold the lock of the disk, or of the server that has it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, TypeAlias
from xml.etree.ElementTree import Element

import libvirt

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.calls.ring import Export
from scheduler.libvirt.model import Disk, SrReport

if TYPE_CHECKING:
    from scheduler.libvirt.agent.connection import Domain, Libvirt

Take: TypeAlias = Callable[[], Awaitable[None]]
"""Takes a prepared snapshot, within a moment."""


@dataclass(frozen=True)
class Running:
    """A domain that has a disk open, and the name of that disk in it: `vda`."""

    libvirt: Libvirt
    domain: Domain
    device: str
    is_xen: bool = False
    """libxl has no snapshots, block jobs, dirty bitmaps or resizing."""

    async def resize(self, size_bytes: int) -> None:
        """Have QEMU resize the disk and tell the guest. A smaller size cuts the disk."""
        await self.libvirt.call(self.domain.blockResize, self.device, size_bytes, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES)


@dataclass(frozen=True)
class QemuImage:
    """How `qemu-img` and `qemu-nbd` open a disk: the text for `--image-opts`, and further arguments, such as secrets."""

    options: str
    arguments: tuple[str, ...] = ()
    export: Export | None = None
    """Where an NBD client reaches the disk without QEMU, if it can."""
    file: Path | None = None
    """The file that takes its writes, if it is one."""


class Storage(Protocol):
    uuid: str
    """An id that is the same on all hosts that share it."""
    name: str
    shared: bool

    async def report(self) -> SrReport:
        """Read the storage's size and disks now. Raises nothing: an error becomes the report's `problem`."""
        ...

    async def find(self, disk_id: str) -> Disk | None:
        """Read that disk's record now. Return None if there is no such disk."""
        ...

    async def change(self, disk_id: str, change: Callable[[Disk], Disk]) -> Disk:
        """Read, change and write a record, with no other host's change in between. `change` may raise. Raises Gone."""
        ...

    async def create(self, disk: Disk) -> None:
        """Make a disk that reads as zeros. Its record is unfinished, and nothing exists without it. Raises NextSr."""
        ...

    async def element(self, disk: Disk) -> Element:
        """A `<disk type=…>` with `<driver>`, `<source>` and what else libvirt needs to open it. The caller adds the rest."""
        ...

    async def image(self, disk: Disk) -> QemuImage:
        """The image for reading a snapshot, and for reading or writing a disk that no domain has open. See `opened`."""
        ...

    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        """The new part reads as zeros. Raises NextSr."""
        ...

    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        """Keep the disk's present content under the record `snapshot`."""
        ...

    async def revert(self, disk: Disk, snapshot: Disk) -> None:
        """Give a disk that no domain has open the content and size of one of its snapshots. All snapshots stay."""
        ...

    async def replace(self, disk_id: str, by_disk_id: str, seen: Disk | None = None) -> None:
        """The second disk's content, size and uuid take the first one's id and place, and the old content is deleted.

        No domain has either open. Snapshots of the first stay. If the first is missing, the second only gets its id.
        `seen` is the first one's record: see `require_seen`.
        """
        ...

    async def delete(self, disk_id: str, seen: Disk | None = None) -> None:
        """Delete a disk or a snapshot that no domain has open. Snapshots outlive their disk.

        Does nothing if it is gone. For `seen`, see `require_seen`.
        """
        ...


def require_seen(found: Disk, seen: Disk | None) -> None:
    """Raise TryAgain unless a disk's record is the one that the caller decided on.

    Call it within the change that deletes the disk's content.

    A host's locks don't keep out another host, and the caller can stall after it has looked.
    """
    if seen is not None and found != seen:
        raise TryAgain(f"another host has just changed disk {found.name}")


@asynccontextmanager
async def opened(storage: Storage, disk: Disk) -> AsyncIterator[QemuImage]:
    """Yield `Storage.image` of a disk, for as long as a program uses it.

    Until then, a deleted disk's space goes to no other disk.
    """
    if (kept := getattr(storage, "kept", None)) is None:
        yield await storage.image(disk)
        return
    async with kept(disk) as image:
        yield image


@asynccontextmanager
async def prepared(storage: Storage, disk: Disk, snapshot: Disk, running: Running) -> AsyncIterator[Take]:
    """Prepare a snapshot that does not exist, and yield the function that takes it: `Storage.snapshot` in two steps.

    Storage that has to copy does so on entering.
    """
    if (preparing := getattr(storage, "prepared", None)) is None:
        yield partial(storage.snapshot, disk, snapshot, running)
        return
    async with preparing(disk, snapshot, running) as take:
        yield take


async def end_copies(storage: Storage, domain: str) -> None:
    """End the copies that a crash has left, before the paused domain with that uuid goes on. That may resume it."""
    if (ending := getattr(storage, "end_copies", None)) is not None:
        await ending(domain)


async def evict(storage: Storage, disk: Disk) -> None:
    """Have the storage refuse a dead holder's writes, if it can. No other host may have the disk open."""
    if (evicting := getattr(storage, "evict", None)) is not None:
        await evicting(disk)
