"""The ring as a storage: a client of this host's disk service, which keeps the data and the records.

Problem: QEMU reaches a disk by NBD. Its connection breaks when the service restarts, and NBD cannot resize.

Idea: a failed request pauses the guest instead of reaching it, and `scheduler.libvirt.agent.servers.stalls` resumes the
guest. Where libvirt can tell QEMU to wait for the service, a short restart pauses nothing. QEMU learns a new size by
connecting again.

Rejected: an export larger than the disk, of which the guest sees a slice. QEMU does not resize a slice.

Invariant: a disk service that does not answer is a problem of this storage. It never looks like a silent host, or
like storage without disks.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final, TypeVar
from xml.etree.ElementTree import Element, SubElement, fromstring

import libvirt_qemu

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, SrFacts, TryAgain, Unreachable
from scheduler.drivers.origins import Origin
from scheduler.drivers.replication import RING
from scheduler.libvirt.agent.connection import Libvirt
from scheduler.libvirt.agent.storage.base import QemuImage, Running
from scheduler.libvirt.calls.ring import (
    RING_SR,
    ChangeRingDisk,
    CreateLazyRingDisk,
    CreateRingDisk,
    DeleteRingDisk,
    ExportRingDisk,
    FindRingDisk,
    GrowRingDisk,
    ListRingDisks,
    Reconnect,
    ReplaceRingDisk,
    RevertRingDisk,
    RingConfig,
    RingDisks,
    SnapshotRingDisk,
)
from scheduler.libvirt.model import Disk, SrReport
from scheduler.libvirt.report_changes import DiskTable
from scheduler.libvirt.wire import NO_ANSWER, Agent, Call

A = TypeVar("A")

RECONNECT_S: Final = 10
"""How long QEMU holds requests back while it has no connection."""
RECONNECT_LIBVIRT: Final = 9_002_000
"""The first version of libvirt that passes that on."""
RESIZE_S_MAX: Final = 60.0
RESIZE_RETRY_S: Final = 0.02


class RingStorage:
    """The `Storage` of disks on the ring."""

    uuid = RING_SR
    name = RING
    shared = True
    _listed = "", DiskTable()
    """The last list from the service, with its version."""

    def __init__(self, service: Agent, libvirt: Libvirt, config: RingConfig) -> None:
        """Prepare the storage, without I/O."""
        self.config = config
        self._service = service
        self._libvirt = libvirt

    async def call(self, call: Call[A]) -> A:
        """The disk service's answer. Without one, raises NextSr, or Unreachable if the call may have changed something."""
        try:
            return await self._service.call(call)
        except Unreachable as error:
            if error.code != NO_ANSWER:
                raise
            was_sent = not isinstance(error.__cause__, FileNotFoundError | ConnectionRefusedError)
            kind = Unreachable if call.changes and was_sent else NextSr
            raise kind(f"the disk service of host {self._service.name} does not answer") from error

    async def list_disks(self, unless_generation: str = "", wait_s: float = 0.0) -> RingDisks:
        """Return all disks: see `ListRingDisks`. Only the changes are fetched, and the others stay the same objects."""
        version, known = self._listed
        answer = await self.call(ListRingDisks(unless_generation, wait_s, version))
        table = (known if answer.is_change else DiskTable()).changed(answer.disks, answer.removed)
        self._listed = answer.version, table
        return replace(answer, disks=table.disks, is_change=False, removed=())

    async def report(self) -> SrReport:
        """See `Storage.report`. The controller derives the size and the use from those of the stores."""
        try:
            listed = await self.list_disks()
        except HypervisorError as error:
            listed = RingDisks((), "", str(error))
        virtual_bytes = sum(disk.size_bytes for disk in listed.disks if not disk.snapshot_of)
        facts = SrFacts(RING_SR, RING, RING, True, 0, 0, virtual_bytes, frozenset(), thin=True)
        return SrReport(facts, listed.disks, problem=listed.problem, is_usable=listed.is_usable)

    async def find(self, disk_id: str) -> Disk | None:
        return await self.call(FindRingDisk(disk_id))

    async def _get(self, disk_id: str) -> Disk:
        if (disk := await self.find(disk_id)) is None:
            raise Gone(f"storage {RING} has no disk {disk_id}")
        return disk

    async def change(self, disk_id: str, change: Callable[[Disk], Disk]) -> Disk:
        """See `Storage.change`. `change` is called again if another host came first."""
        seen = await self._get(disk_id)
        while (disk := change(seen)) != seen:
            try:
                await self.call(ChangeRingDisk(seen, disk))
                break
            except TryAgain:
                before, seen = seen, await self._get(disk_id)
                if seen == before:
                    raise
        return disk

    async def create(
        self, disk: Disk, *, is_new: bool = False, encrypts: bool = False, origin: Origin | None = None
    ) -> None:
        """See `Storage.create`, and `CreateRingDisk` and `CreateLazyRingDisk` for the options."""
        disk = replace(disk, unfinished=True, replication=None)
        if origin is None:
            await self.call(CreateRingDisk(disk, is_new, encrypts))
        else:
            await self.call(CreateLazyRingDisk(disk, is_new, encrypts, origin=origin))

    async def element(self, disk: Disk) -> Element:
        """See `Storage.element`. Without the host's cache, a live migration is safe."""
        export = await self.call(ExportRingDisk(disk.disk_id, disk.attached_to))
        element = Element("disk", type="network")
        policies = {"error_policy": "stop", "rerror_policy": "stop"}
        SubElement(element, "driver", policies, name="qemu", type="raw", cache="none", discard="unmap")
        source = SubElement(element, "source", protocol="nbd", name=export.name)
        SubElement(source, "host", transport="unix", socket=export.socket)
        if await self._libvirt.call(self._libvirt.connection.getLibVersion) >= RECONNECT_LIBVIRT:
            SubElement(source, "reconnect", delay=str(RECONNECT_S))
        SubElement(element, "backingStore")
        return element

    async def image(self, disk: Disk, server_id: str = "") -> QemuImage:
        """See `Storage.image`. Writing to a finished disk needs the id of the server that has it."""
        export = await self.call(ExportRingDisk(disk.disk_id, server_id))
        options = {"driver": "nbd", "server.type": "unix", "server.path": export.socket, "export": export.name}
        options["reconnect-delay"] = str(RECONNECT_S)
        text = "".join(f",file.{name}={value.replace(',', ',,')}" for name, value in options.items())
        return QemuImage(f"driver=raw{text}", export=export)

    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        await self.call(GrowRingDisk(disk, size_bytes))
        if running is not None:
            await self.show_size(await self._get(disk.disk_id), running)

    async def show_size(self, disk: Disk, running: Running) -> None:
        """Make the guest see the size that the record has. It can be repeated.

        QEMU accepts no size above the one that it has learned when it connected.
        """
        if not await _resize(running, disk.size_bytes):
            return
        await self.call(Reconnect(disk.disk_id))
        async for _ in polls(RESIZE_S_MAX, RESIZE_RETRY_S):
            await renew_connection(running)
            if not (refusal := await _resize(running, disk.size_bytes)):
                return
        raise TryAgain(f"disk {disk.name} has grown, but its guest does not see that yet: {refusal}")

    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        if (found := await self.find(snapshot.disk_id)) is not None:
            if not found.unfinished:
                return
            await self.delete(snapshot.disk_id, found)
        await self.call(SnapshotRingDisk(disk, snapshot))

    async def revert(self, disk: Disk, snapshot: Disk) -> None:
        await self.call(RevertRingDisk(disk, snapshot))

    async def replace(self, disk_id: str, by_disk_id: str, seen: Disk | None = None) -> None:
        await self.call(ReplaceRingDisk(disk_id, by_disk_id, seen))

    async def delete(self, disk_id: str, seen: Disk | None = None) -> None:
        await self.call(DeleteRingDisk(disk_id, seen))


async def renew_connection(running: Running) -> None:
    """Have QEMU connect again if its connection to a disk is broken.

    QEMU notices that at one request, and connects at the next. An idle guest makes none, so the monitor does. The guest does
    not see them fail.
    """
    read = f'qemu-io -d {await _qemu_device(running)} "read -q 0 512"'
    as_text = libvirt_qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP
    for _ in range(2):
        await running.libvirt.call(libvirt_qemu.qemuMonitorCommand, running.domain, read, as_text)


async def _resize(running: Running, size_bytes: int) -> str:
    """Why QEMU refuses; empty if it has resized the disk."""
    try:
        await running.resize(size_bytes)
    except Refused as error:
        return str(error)
    return ""


async def _qemu_device(running: Running) -> str:
    domain = fromstring(await running.libvirt.call(running.domain.XMLDesc, 0))
    disk = f"devices/disk/target[@dev='{running.device}']"
    target, alias = domain.find(disk), domain.find(f"{disk}/../alias")
    if target is None or alias is None:
        raise TryAgain(f"disk {running.device} has just left its server")
    name = alias.attrib["name"]
    return f"/machine/peripheral/{name}/virtio-backend" if target.get("bus") == "virtio" else name
