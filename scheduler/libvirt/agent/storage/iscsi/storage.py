"""Storage on one iSCSI LUN: each disk is a qcow2 image in an extent. See docs/decisions/iscsi-volumes-are-extents.md.

QEMU is confined to the extent by a slice. A new image has no clusters, so it reads as zeros whatever the extent held before.
An extent is still erased before it is free: a target that loses power can keep a new table entry without its cluster's data.
A snapshot is a full copy.

QEMU cannot lengthen a slice that it has open, so a running disk grows by moving to a longer extent. Once the mirror is
ready the guest is paused, which flushes both copies. Then the catalog is changed, the domain is switched, and the guest
goes on. A crash in between leaves two equal copies, and `_vacate` makes domain and catalog agree. Until then the guest must
stay paused (`end_copies`): if the mirror broke, its writes would reach only the extent that the catalog has given up.
"""

from __future__ import annotations

import struct
import tempfile
import uuid
import zlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, SubElement

import trio

from scheduler.drivers.hypervisor import NextSr, Refused, TryAgain
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.drivers.storage import split_address
from scheduler.libvirt.agent.files import decode_record, encode_record
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage, Running, Take
from scheduler.libvirt.agent.storage.catalog import Catalog, CatalogEntry, Place, Spare
from scheduler.libvirt.agent.storage.iscsi import mirror
from scheduler.libvirt.agent.storage.iscsi.extents import best_fit, disk_bytes, extended, extent_bytes, gaps
from scheduler.libvirt.agent.storage.iscsi.label import read_label, repair_label, write_label
from scheduler.libvirt.agent.storage.iscsi.lun import INITIATOR, PORT, Lun
from scheduler.libvirt.agent.storage.iscsi.register import END, Register, Version
from scheduler.libvirt.agent.storage.network import NetworkStorage, StorageHost
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.model import Disk, SrReport

ERASE_BYTES_MAX: Final = 1 << 30
"""The bytes erased of one extent at a time, so that no call waits for long. `maintain` goes on with the rest."""
_CLUSTER_BYTES: Final = 64 << 10
_QCOW2_SIZE: Final = struct.Struct(">24xQ")


class IscsiStorage(NetworkStorage):
    login_kind = "iscsi"

    def __init__(self, host: StorageHost, definition: Definition, secret_file: Path) -> None:
        super().__init__(host, definition, secret_file)
        self.lun = Lun(self._spec, uuid.uuid5(uuid.UUID(host.uuid), self.uuid).int >> 88)
        self._register = Register(self.lun, uuid.UUID(host.uuid).bytes)
        self._last: tuple[Catalog, Version] | None = None
        self._source_name = f"{self._spec.target}/{self._spec.lun}"

    async def probe(self, *, prepare: bool, repair: bool) -> str:
        """See `NetworkStorage.probe`. It has a session of its own, which does not end the one in use."""
        lun = Lun(self._spec)
        try:
            await lun.measure()
            if repair:
                await repair_label(lun, self.uuid)
            if prepare:
                await write_label(lun)
            return await read_label(lun)
        finally:
            await lun.close()

    async def maintain(self) -> None:
        async with self._updating:
            await self._catalog()
            await self._register.settle()
        await super().maintain()

    async def end_copies(self, domain: str) -> None:
        """See `base.end_copies`."""
        for spare in (await self._catalog()).spares:
            if (spare.host, spare.domain) == (self._host.uuid, domain):
                async with self._host.locks[spare.id]:
                    await self._release(spare.id)

    async def close(self) -> None:
        await self.lun.close()

    @asynccontextmanager
    async def kept(self, disk: Disk) -> AsyncIterator[QemuImage]:
        """See `base.opened`. If another host deletes the disk meanwhile, its extent goes to no other disk."""
        async with self._spare(lambda catalog: catalog.get(disk.disk_id).place) as spare:
            yield self._image(spare.place)

    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        """See `Storage.grow`. A disk that nobody holds is copied, since another host can open it at any moment."""
        if size_bytes > VHD_BYTES_MAX:  # a snapshot and a deletion take time for the whole size
            raise Refused(f"a disk on iSCSI has at most {VHD_BYTES_MAX >> 30} GiB; move {disk.name} to other storage")
        await self.maintain()
        entry = await self._held_entry(disk)
        size_bytes = max(size_bytes, await self._image_bytes(entry.place))  # an earlier attempt may have asked for more
        if running is not None:
            if entry.place.length < extent_bytes(size_bytes):
                await self._move_running(entry, size_bytes, running)
            await running.resize(size_bytes)
        elif entry.disk.holder == self._host.uuid and await self._extend(entry, extent_bytes(size_bytes)):
            async with self.kept(disk) as image:
                await qemu.img("resize", "-q", *image.arguments, "--image-opts", image.options, str(size_bytes))
        else:
            await self._copy(entry, replace(entry.disk, size_bytes=size_bytes), entry)
            return
        await self.change(disk.disk_id, lambda found: replace(found, size_bytes=size_bytes))

    async def _extend(self, entry: CatalogEntry, length: int) -> bool:
        """Lengthen a disk's extent in place to `length`. Return False if another disk follows too closely."""

        def longer(catalog: Catalog) -> Catalog:
            if catalog.find(entry.disk.disk_id) != entry:
                raise TryAgain(f"another host has just changed disk {entry.disk.name}")
            place = extended(self._gaps(catalog), entry.place, length) if length > entry.place.length else None
            return catalog if place is None else catalog.with_entry(replace(entry, place=place))

        return (await self._update(longer)).get(entry.disk.disk_id).place.length >= length

    async def _move_running(self, entry: CatalogEntry, size_bytes: int, running: Running) -> None:
        was_running = not await mirror.is_paused(running.libvirt, running.domain)
        async with self._mirror(entry, size_bytes, running, resumes=was_running) as spare:
            await running.libvirt.pause(running.domain)
            await mirror.is_ready(running, self._source_name)
            await self._commit(spare, entry.disk, entry)
        if (await self._entry(entry.disk)).place != spare.place:
            raise TryAgain(f"the copy of disk {entry.disk.name} was interrupted")

    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        """See `Storage.snapshot`. Of a running disk it has the content of the instant at which the copy ends."""
        await self.maintain()
        if not await self._needs_snapshot(snapshot):
            return
        if running is None:
            entry = await self._held_entry(disk)
            await self._copy(entry, replace(snapshot, size_bytes=await self._image_bytes(entry.place)), None)
            return
        async with self.prepared(disk, snapshot, running) as take:
            await take()

    @asynccontextmanager
    async def prepared(self, disk: Disk, snapshot: Disk, running: Running) -> AsyncIterator[Take]:
        """See `base.prepared`."""
        await self.maintain()
        entry = await self._held_entry(disk)
        snapshot = replace(snapshot, size_bytes=await self._image_bytes(entry.place))
        async with self._mirror(entry, snapshot.size_bytes, running) as spare:

            async def take() -> None:
                await mirror.is_ready(running, self._source_name)
                await mirror.end(running, pivot=False)
                await self._commit(spare, snapshot, None)

            yield take

    @asynccontextmanager
    async def _mirror(
        self, entry: CatalogEntry, size_bytes: int, running: Running, *, resumes: bool = False
    ) -> AsyncIterator[Spare]:
        """An extent for a disk of that size, with a ready mirror of the running disk."""
        await self._define_login()
        domain = running.domain.UUIDString()
        async with self._spare(lambda catalog: self._new_place(catalog, size_bytes), domain, resumes=resumes) as spare:
            await self._make_blank(spare.place, await self._image_bytes(entry.place))
            await mirror.catch_up(running, self._element(spare.place), self._source_name)
            yield spare

    async def _vacate(self, catalog: Catalog, spare: Spare) -> bool:
        """Get a spare's domain to stop using its extent, and return whether it has.

        An extent is free once no domain has it open.
        """
        connection = self._host.libvirt
        if not spare.domain or (domain := await connection.domain(spare.domain)) is None:
            return True
        for disk in await mirror.read_disks(connection, domain, self._source_name):
            running = Running(connection, domain, disk.device)
            if disk.mirror_offset == spare.place.offset:
                await mirror.end(running, pivot=False)
            elif disk.offset == spare.place.offset and disk.is_ready:
                await mirror.end(running, pivot=True)
            elif disk.offset == spare.place.offset:
                await self._update(lambda catalog: catalog.taken_back(spare.id))
        spare = (await self._catalog()).spare(spare.id) or spare
        for disk in await mirror.read_disks(connection, domain, self._source_name):
            if spare.place.offset in (disk.offset, disk.mirror_offset):
                raise TryAgain(f"a copy of the running disk {disk.device} on storage {self.name} has not ended yet")
        if spare.resumes and await mirror.is_paused(connection, domain):
            await connection.call(domain.resume)
        return True

    async def _free(self, spare_id: str) -> None:
        """Erase and free the end of a vacated spare. What an entry or another spare also names is left to that one."""

        def without_domain(catalog: Catalog) -> Catalog:
            """Return the catalog in which the spare names no domain.

            A later round must not resume a guest that its user has paused since.
            """
            spare = catalog.spare(spare_id)
            assert spare is not None
            return catalog.with_spare(replace(spare, domain="", resumes=False, left_by=""))

        def unshared(catalog: Catalog) -> list[Place]:
            return gaps(catalog.without_spare(spare_id).places, start, min(end, self.lun.size_bytes))

        def shortened(catalog: Catalog) -> Catalog:
            if unshared(catalog) != erased:  # another host has given up its spare meanwhile
                return catalog
            return catalog.with_spare(rest) if rest.place.length else catalog.without_spare(spare_id)

        catalog = await self._update(without_domain)
        spare = catalog.spare(spare_id)
        assert spare is not None
        start, end = spare.place.offset, spare.place.offset + spare.place.length
        if unshared(catalog):
            start = max(start, end - ERASE_BYTES_MAX)
        rest = replace(spare, place=Place(spare.place.offset, start - spare.place.offset))
        erased = unshared(catalog)
        for place in erased:
            await self.lun.erase(place.offset, place.length)
        await self._update(shortened)

    async def _load(self) -> tuple[Catalog, Version]:
        await self.lun.measure()
        if (sr := await read_label(self.lun)) != self.uuid:
            return Catalog(sr), Version()
        value, version = await self._register.load()
        if self._last is None or self._last[1] != version:
            where = f"the catalog on {self.lun.name}"
            self._last = decode_record(zlib.decompress(value), Catalog, where) if value else Catalog(sr), version
        return self._last

    async def _store(self, catalog: Catalog, version: Version) -> bool:
        return await self._register.store(zlib.compress(encode_record(catalog)), version)

    def _gaps(self, catalog: Catalog) -> list[Place]:
        return gaps(catalog.places, END, self.lun.size_bytes)

    async def _describe(self, catalog: Catalog) -> SrReport:
        size_bytes = disk_bytes(self.lun.size_bytes - END)
        free_bytes = min(size_bytes, sum(disk_bytes(gap.length) for gap in self._gaps(catalog)))
        disks = tuple(replace(each.disk, used_bytes=each.disk.size_bytes) for each in catalog.entries)
        return SrReport(self._facts(catalog, size_bytes, size_bytes - free_bytes), disks)

    def _new_place(self, catalog: Catalog, size_bytes: int) -> Place:
        free = self._gaps(catalog)
        if (place := best_fit(free, extent_bytes(size_bytes))) is None:
            largest_mib = disk_bytes(max((gap.length for gap in free), default=0)) >> 20
            raise NextSr(
                f"storage {self.name} has no room for {size_bytes >> 20:,} MiB: its largest free extent holds"
                f" {largest_mib:,} MiB. Enlarge the LUN, or delete volumes or snapshots"
            )
        return place

    async def _make_blank(self, place: Place, size_bytes: int) -> None:
        """Write an empty qcow2 image into an extent.

        `qemu-img create` cannot write into a slice. The padding makes the rest of the last table zeros.
        """
        with tempfile.TemporaryDirectory() as folder:
            await qemu.img("create", "-q", "-f", "qcow2", "-o", "compat=1.1", f"{folder}/blank", str(size_bytes))
            image = await trio.Path(folder, "blank").read_bytes()
        await self.lun.write(place.offset, image + bytes(-len(image) % _CLUSTER_BYTES))

    async def _image_bytes(self, place: Place) -> int:
        """The size in the image's header. After a crash it can be ahead of the record."""
        return int(_QCOW2_SIZE.unpack_from(await self.lun.read(place.offset, self.lun.block_bytes))[0])

    def _element(self, place: Place) -> Element:
        disk, source = self._network_disk("qcow2", "iscsi", self._source_name)
        SubElement(SubElement(source, "initiator"), "iqn", name=self._spec.initiator or INITIATOR)
        slices = SubElement(source, "slices")
        SubElement(slices, "slice", type="storage", offset=str(place.offset), size=str(place.length))
        return disk

    def _image(self, place: Place) -> QemuImage:
        spec, (address, port) = self._spec, split_address(self._spec.addresses[0])
        lun = {
            "driver": "iscsi",
            "transport": "tcp",
            "portal": f"{f'[{address}]' if ':' in address else address}:{port or PORT}",
            "target": spec.target,
            "lun": spec.lun,
            "initiator-name": spec.initiator or INITIATOR,
        }
        secret, arguments = self._secret_object("raw")
        lun |= {"user": spec.user, "password-secret": secret} if spec.user else {}
        options = f"driver=qcow2,backing=,file.driver=raw,file.offset={place.offset},file.size={place.length}"
        options += "".join(f",file.file.{name}={value}" for name, value in lun.items())
        return QemuImage(options, arguments if spec.user else ())

    def _login_value(self) -> bytes:
        return self._spec.secret.encode()
