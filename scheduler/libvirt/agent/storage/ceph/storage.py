"""Storage in a Ceph pool: each disk is a raw RBD image, and each snapshot an RBD snapshot.

The catalog is one object in the same pool. Images have random names, so a disk can get other content, or another id, by one
swap of the catalog. An image stays, emptied, for as long as it has snapshots.

Invariant: only images and snapshots that the catalog names are changed or deleted.
"""

from __future__ import annotations

import base64
import errno
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar
from xml.etree.ElementTree import Element

import trio

from scheduler.drivers.hypervisor import DiskFacts, Refused
from scheduler.drivers.storage import split_address
from scheduler.libvirt.agent.files import Unreadable, decode_record, encode_record
from scheduler.libvirt.agent.storage.base import QemuImage, Running
from scheduler.libvirt.agent.storage.catalog import Catalog, Place, Spare
from scheduler.libvirt.agent.storage.ceph.rados import CephError, Pool
from scheduler.libvirt.agent.storage.network import NetworkStorage, StorageHost
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.model import Disk, SrReport

T = TypeVar("T")

CATALOG: Final = "ringstead.catalog"
THREADS_MAX: Final = 16
FOREIGN_READS_MAX: Final = 8
"""How many foreign images one report opens to learn their sizes."""


class CephStorage(NetworkStorage):
    login_kind = "ceph"

    def __init__(self, host: StorageHost, definition: Definition, secret_file: Path) -> None:
        super().__init__(host, definition, secret_file)
        self.pool = Pool(self._spec)
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._prefix = f"ringstead-{self.uuid[:8]}-"
        self._foreign_bytes: dict[str, int] = {}
        self._last: tuple[Catalog, bytes] | None = None

    async def _call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a blocking function in a thread that other storage does not need."""
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads)

    async def probe(self, *, prepare: bool, repair: bool) -> str:
        if repair:
            raise Refused(f"storage {self.name} has no label to repair; Ceph keeps its own copies")
        if prepare:
            await self._call(self.pool.swap, CATALOG, encode_record(Catalog(str(uuid.uuid4()))), None)
        await self._call(self.pool.space)
        return (await self._load())[0].uuid

    async def close(self) -> None:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self.pool.close)

    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        image = (await self._held_entry(disk)).place.image
        # An earlier attempt may have asked for more.
        size_bytes = max(size_bytes, await self._call(self.pool.size_of, image))
        if running is None:
            await self._call(self.pool.resize, image, size_bytes)
        else:
            await running.resize(size_bytes)
        await self.change(disk.disk_id, lambda found: replace(found, size_bytes=size_bytes))

    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        if await self._needs_snapshot(snapshot):
            place = replace((await self._held_entry(disk)).place, snapshot=uuid.uuid4().hex)
            async with self._spare(lambda catalog: place) as spare:
                await self._call(self.pool.snapshot, place.image, place.snapshot)
                size_bytes = await self._call(self.pool.size_of, place.image)
                await self._commit(spare, replace(snapshot, size_bytes=size_bytes), None)

    async def evict(self, disk: Disk) -> None:
        """See `base.evict`."""
        await self._call(self.pool.break_lock, (await self._held_entry(disk)).place.image)

    async def _load(self) -> tuple[Catalog, int]:
        where = f"the object {CATALOG} in the Ceph pool {self._spec.ceph_pool}"
        if (found := await self._call(self.pool.read, CATALOG)) is None:
            raise Unreadable(f"{where} is missing")
        if self._last is None or self._last[1] != found[0]:
            self._last = decode_record(found[0], Catalog, where), found[0]
        return self._last[0], found[1]

    async def _store(self, catalog: Catalog, version: int) -> bool:
        return await self._call(self.pool.swap, CATALOG, encode_record(catalog), version)

    async def _describe(self, catalog: Catalog) -> SrReport:
        stored_bytes, free_bytes = await self._call(self.pool.space)
        names = [name for name in await self._call(self.pool.images) if not name.startswith(self._prefix)]
        for name in [name for name in names if name not in self._foreign_bytes][:FOREIGN_READS_MAX]:
            self._foreign_bytes[name] = 0
            with suppress(CephError, UnicodeError):
                self._foreign_bytes[name] = await self._call(self.pool.size_of, name)
        self._foreign_bytes = {name: self._foreign_bytes[name] for name in names if name in self._foreign_bytes}
        facts = self._facts(catalog, stored_bytes + free_bytes, stored_bytes, thin=True)
        return SrReport(facts, tuple(each.disk for each in catalog.entries), tuple(map(self._foreign, names)))

    def _foreign(self, name: str) -> DiskFacts:
        shown = name.encode(errors="replace").decode()
        image_uuid = str(uuid.uuid5(uuid.NAMESPACE_URL, f"{self.uuid}/{shown}"))
        return DiskFacts(image_uuid, self.uuid, shown, self._foreign_bytes.get(name, 0))

    def _new_place(self, catalog: Catalog, size_bytes: int) -> Place:
        return Place(image=self._prefix + uuid.uuid4().hex)

    async def _make_blank(self, place: Place, size_bytes: int) -> None:
        await self._call(self.pool.create, place.image, size_bytes)

    async def _vacate(self, catalog: Catalog, spare: Spare) -> bool:
        """An image that is still open, or has a snapshot that an operator took, is tried again later."""
        place = spare.place
        users = [each.place for each in catalog.entries if each.place.image == place.image]
        try:
            if place.snapshot:
                try:
                    await self._call(self.pool.remove_snapshot, place.image, place.snapshot)
                except CephError as error:
                    if error.number != errno.ENOENT:
                        raise
            if not users:
                await self._call(self.pool.remove, place.image)
            elif not place.snapshot and all(user.snapshot for user in users):
                await self._call(partial(self.pool.resize, shrinks=True), place.image, 0)
        except CephError as error:
            if error.number not in (errno.ENOENT, errno.EBUSY, errno.ENOTEMPTY):
                raise
            return error.number == errno.ENOENT
        return True

    def _element(self, place: Place) -> Element:
        disk, source = self._network_disk("raw", "rbd", f"{self._spec.ceph_pool}/{place.image}")
        if place.snapshot:
            source.append(Element("snapshot", name=place.snapshot))
        return disk

    def _image(self, place: Place) -> QemuImage:
        spec, (secret, arguments) = self._spec, self._secret_object("base64")
        image = {"driver": "rbd", "pool": spec.ceph_pool, "image": place.image, "conf": "/dev/null"}
        image |= {"user": spec.user, "key-secret": secret, "auth-client-required.0": "cephx"}
        image |= {"snapshot": place.snapshot} if place.snapshot else {}
        for index, (address, port) in enumerate(map(split_address, spec.addresses)):
            image |= {f"server.{index}.host": address, f"server.{index}.port": str(port or 0)}
        return QemuImage("driver=raw" + "".join(f",file.{name}={value}" for name, value in image.items()), arguments)

    def _login_value(self) -> bytes:
        return base64.b64decode(self._spec.secret)
