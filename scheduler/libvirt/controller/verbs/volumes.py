"""Disks: made, grown, exported and deleted, through a host that reaches their storage."""

from __future__ import annotations

import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TypeAlias

from scheduler.backups.host_transfers import NoWorker
from scheduler.backups.stored_disks import BackupImage
from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, VhdImage
from scheduler.drivers.hypervisor import DiskFacts, DiskSpec, ImageFormat, ImageSource, Progress, Refused, TryAgain
from scheduler.drivers.nbd import NbdClient
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.blocks import allocated_blocks, data_blocks, opened_disk, read_block, read_blocks
from scheduler.libvirt.calls.backup_data import RestoreDisk
from scheduler.libvirt.calls.disks import GrowDisk, MakeDisk, MakeLazyDisk, Source, Upload
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.backup_transfers import worker_errors
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.model import Disk

_Send: TypeAlias = Callable[..., Awaitable[Disk | None]]


class Volumes:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._uploads = Locks()

    async def make(
        self,
        spec: DiskSpec,
        host: str,
        server_id: str = "",
        progress: Progress = lambda done: None,
        *,
        report: bool = True,
        siblings: Iterable[DiskSpec] = (),
    ) -> Disk:
        """A finished disk on `spec.sr`, made through that host. With `server_id` it is that server's own, and held by the
        host from its first moment. Without `report` the caller reads the host's report afterwards. `siblings` are
        the server's disks that are made at the same time.

        Raises NextSr, Gone (`copy_of`), Refused."""
        disk = Disk(spec.disk_id, self._hosts.owner, str(uuid.uuid4()), spec.sr, spec.name, spec.size_bytes)
        disk = replace(disk, copies=spec.copies)
        if server_id:
            disk = replace(disk, server_id=server_id, attached_to=server_id, holder=host)
        send: _Send = partial(self._hosts.call, host) if report else self._hosts.agent(host).call
        is_new = not self._hosts.view.copies_of(disk.disk_id)
        encrypts = self._needs_key(server_id, [spec, *siblings]) or await self._encrypts_all(spec)
        call = MakeDisk(disk, is_new=is_new, encrypts=encrypts)
        if spec.origin is not None and spec.sr == RING_SR:
            made = await send(MakeLazyDisk(call, spec.origin), progress)
        elif spec.image is not None:
            made = await self._from_image(replace(call, image_id=spec.image_id), spec.image, send, progress)
        else:
            source = self.source(await self._hosts.disk(spec.copy_of)) if spec.copy_of else None
            made = await send(replace(call, copy_of=source), progress)
        assert made is not None
        progress(1.0)
        return made

    async def _encrypts_all(self, spec: DiskSpec) -> bool:
        """Whether that storage is to encrypt every new disk. The host may not have been told so yet."""
        return spec.sr == RING_SR and bool((await Ring(self._hosts).settings()).encrypts)

    def _needs_key(self, server_id: str, specs: Iterable[DiskSpec]) -> bool:
        """Whether a new disk copies or replaces an encrypted one, or joins a server that has one."""
        view = self._hosts.view
        related = [view.disks.get(disk_id) for spec in specs for disk_id in (spec.copy_of, spec.stands_for)]
        if server_id:
            related += view.disks_of(server_id)
        return any(disk is not None and disk.has_key for disk in related)

    async def _from_image(self, call: MakeDisk, image: ImageSource, send: _Send, progress: Progress) -> Disk | None:
        """Make a disk from an image, from the storage's cached copy if there is one.

        Of several first uses of an image on one storage, one uploads it.
        """

        async def upload() -> Disk | None:
            async with image.open() as pieces:
                sent = replace(call, upload=Upload(image.format, image.size_bytes))
                return await send(sent, progress, pieces)

        if isinstance(image, BackupImage) and image.for_hosts and not call.image_id:
            restore = RestoreDisk(call, image.origin, image.disk_bytes)
            with suppress(NoWorker), worker_errors(restore):
                return await send(restore, progress)
        if not call.image_id:
            return await upload()
        if made := await send(call):
            return made
        async with self._uploads[f"{call.disk.sr} {call.image_id}"]:
            if self._hosts.view.srs[call.disk.sr].caches_images:
                return await send(call) or await upload()
        return await upload()

    def source(self, disk: Disk) -> Source:
        """Return where another agent reads a disk. Raises Unreachable."""
        agent = self._hosts.agent(self._hosts.host_of_disk(disk))
        return Source(agent.name, agent.address, disk.sr, disk.disk_id)

    def facts(self, disk: Disk) -> DiskFacts:
        """The facts of a disk that a call has just answered with."""
        view = self._hosts.view
        seen = view.disks.get(disk.disk_id)
        if seen is None or seen != disk:
            raise TryAgain(f"the report of its host does not show disk {disk.name} yet")
        return view.disk_facts(seen)

    async def create(self, spec: DiskSpec, progress: Progress) -> DiskFacts:
        found = await self._hosts.find_disk(spec.disk_id, to_create=True)
        if found is not None and not found.unfinished:
            return self.facts(found)
        if found is not None and found.sr != spec.sr:
            await self._hosts.delete_disk(found)
        return self.facts(await self.make(spec, self._hosts.host_of_sr(spec.sr), progress=progress))

    async def resize(self, disk_id: str, size_bytes: int) -> DiskFacts:
        disk = await self._hosts.disk(disk_id)
        return self.facts(
            await self._hosts.call(self._hosts.host_of_disk(disk), GrowDisk(disk.sr, disk_id, size_bytes))
        )

    async def delete(self, disk_id: str) -> None:
        if (disk := await self._hosts.find_disk(disk_id)) is not None:
            await self._hosts.delete_disk(disk)

    async def remove(self, disk_uuid: str) -> None:
        """See `Hypervisor.remove_disk`."""
        view = await self._hosts.refresh_all()
        found = [disk for disk in view.copies if disk.uuid == disk_uuid]
        foreign = [each.name for sr in view.srs.values() for each in sr.foreign if each.uuid == disk_uuid]
        if foreign := foreign + [disk.name for disk in found if disk.owner != self._hosts.owner]:
            raise Refused(f"disk {foreign[0]!r} is not this cluster's")
        # A move keeps a disk's uuid, so only the copies that are not the disk are left over.
        for disk in [each for each in found if view.disks[each.disk_id] is not each] or found:
            await self._hosts.delete_disk(disk)

    @asynccontextmanager
    async def open(self, disk_id: str) -> AsyncIterator[NbdClient]:
        """Open a snapshot, or a disk that no running server writes to, for random access. Raises Gone, WrongState."""
        disk = await self._hosts.disk(disk_id)
        async with opened_disk(self._hosts.agent(self._hosts.host_of_disk(disk)), disk.sr, disk_id) as client:
            yield client

    @asynccontextmanager
    async def export(self, disk_id: str, image_format: ImageFormat) -> AsyncIterator[AsyncIterator[bytes]]:
        async with self.open(disk_id) as client:
            if image_format == "raw":
                async with aclosing(_raw(client)) as pieces:
                    yield pieces
            else:
                indexes = await data_blocks(client)
                async with VhdImage(client.size_bytes, indexes, lambda: read_blocks(client, indexes)).open() as file:
                    yield file


async def _raw(client: NbdClient) -> AsyncGenerator[bytes, None]:
    allocated = set(await allocated_blocks(client))
    for index, offset in enumerate(range(0, client.size_bytes, BLOCK_BYTES)):
        yield await read_block(client, index) if index in allocated else ZEROS[: client.size_bytes - offset]
