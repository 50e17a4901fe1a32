"""What iSCSI and Ceph storage have in common: a catalog of their disks, spare places, and a login.

See `catalog.py` for the invariants. While a call works on a spare, it holds the host's lock of that spare's id. A spare of
this host whose lock is free was left by a crash or an error, and `maintain` gives it up.
"""

from __future__ import annotations

import uuid
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar, Protocol
from xml.etree.ElementTree import Element, SubElement, tostring

import trio

from scheduler.drivers.hypervisor import HypervisorError, NextSr, Refused, SrFacts, TryAgain
from scheduler.drivers.nbd import ALLOCATION, NbdClient
from scheduler.drivers.storage import split_address
from scheduler.libvirt.agent.connection import Libvirt
from scheduler.libvirt.agent.machine import Machine
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage, Running, require_seen
from scheduler.libvirt.agent.storage.catalog import Catalog, CatalogEntry, Place, Spare
from scheduler.libvirt.agent.storage.content import copied, fill
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.model import Disk, SrReport


class StorageHost(Protocol):
    """The part of `Host` that a storage uses."""

    uuid: str
    name: str
    locks: Locks
    libvirt: Libvirt

    async def machine(self) -> Machine: ...


class NetworkStorage(ABC):
    """See `Storage`. A subclass keeps the catalog, and knows what a place is."""

    shared = True
    login_kind: ClassVar[str]
    """What libvirt calls the kind of secret."""

    def __init__(self, host: StorageHost, definition: Definition, secret_file: Path) -> None:
        """Prepare the storage, without I/O."""
        self.uuid = definition.sr
        self.name = definition.spec.name
        self._host = host
        self._spec = definition.spec
        self._secret_file = secret_file
        self._login_uuid = definition.id
        self._login_at: Any = None
        self._updating = host.locks[f"the catalog of {self.uuid}"]
        self._is_in_doubt = True
        """A write that failed, perhaps in an earlier process, may still take effect. Any later write rules that out."""

    # ------------------------------------------------------------------------------------------------ for subclasses

    @abstractmethod
    async def probe(self, *, prepare: bool, repair: bool) -> str:
        """The uuid on the storage. With `prepare`, storage that has none gets one, unless it is foreign."""

    @abstractmethod
    async def close(self) -> None:
        """End the agent's own session. A later call opens another."""

    @abstractmethod
    async def _load(self) -> tuple[Catalog, Any]:
        """The catalog, and its version for `_store`."""

    @abstractmethod
    async def _store(self, catalog: Catalog, version: Any) -> bool:
        """Store the catalog, unless the stored version is no longer `version`.

        Return whether it was stored. After an error, it may or may not have been stored.
        """

    @abstractmethod
    async def _describe(self, catalog: Catalog) -> SrReport:
        """The report of a storage that answers."""

    @abstractmethod
    def _new_place(self, catalog: Catalog, size_bytes: int) -> Place:
        """Choose a place for a new disk of that size. Raises NextSr if there is no room."""

    @abstractmethod
    async def _make_blank(self, place: Place, size_bytes: int) -> None:
        """Make a disk there that reads as zeros."""

    @abstractmethod
    async def _vacate(self, catalog: Catalog, spare: Spare) -> bool:
        """Delete what is at a spare place. False if that must wait."""

    @abstractmethod
    def _element(self, place: Place) -> Element:
        """See `Storage.element`."""

    @abstractmethod
    def _image(self, place: Place) -> QemuImage:
        """See `Storage.image`."""

    @abstractmethod
    def _login_value(self) -> bytes:
        """The secret as libvirt wants it."""

    @abstractmethod
    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        """See `Storage.grow`."""

    @abstractmethod
    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        """See `Storage.snapshot`."""

    # ---------------------------------------------------------------------------------------------------------- Storage

    async def report(self) -> SrReport:
        try:
            return await self._describe(await self._catalog())
        except (HypervisorError, OSError) as error:
            return SrReport(self._facts(Catalog(self.uuid), 0, 0), problem=str(error))

    async def find(self, disk_id: str) -> Disk | None:
        entry = (await self._catalog()).find(disk_id)
        return None if entry is None else entry.disk

    async def change(self, disk_id: str, change: Callable[[Disk], Disk]) -> Disk:
        """See `Storage.change`. `change` is called again if another host came first."""

        def changed(catalog: Catalog) -> Catalog:
            entry = catalog.get(disk_id)
            disk = change(entry.disk)
            return catalog if disk == entry.disk else catalog.with_entry(replace(entry, disk=disk))

        return (await self._update(changed)).get(disk_id).disk

    async def create(self, disk: Disk) -> None:
        async with self._spare(lambda catalog: self._new_place(catalog, disk.size_bytes)) as spare:
            await self._make_blank(spare.place, disk.size_bytes)
            await self._commit(spare, replace(disk, unfinished=True), None)

    async def element(self, disk: Disk) -> Element:
        if (await self._host.machine()).is_xen:  # libxl would ignore a slice, and hand out the whole LUN
            raise NextSr(f"host {self._host.name} runs Xen, which cannot use storage {self.name}")
        await self._define_login()
        return self._element((await self._entry(disk)).place)

    async def image(self, disk: Disk) -> QemuImage:
        return self._image((await self._entry(disk)).place)

    async def revert(self, disk: Disk, snapshot: Disk) -> None:
        """See `Storage.revert`. It copies, because overwriting the disk would leave a mixture after a crash."""
        entry = await self._held_entry(disk)
        await self._copy(await self._entry(snapshot), replace(entry.disk, size_bytes=snapshot.size_bytes), entry)

    @asynccontextmanager
    async def kept(self, disk: Disk) -> AsyncIterator[QemuImage]:
        """See `base.opened`."""
        yield await self.image(disk)

    async def _copy(self, source: CatalogEntry, disk: Disk, expected: CatalogEntry | None) -> None:
        """Give `disk` a new place with the content of `source`. Raises TryAgain if a host has taken that meanwhile."""
        async with self._spare(lambda catalog: self._new_place(catalog, disk.size_bytes)) as spare:
            await self._make_blank(spare.place, disk.size_bytes)
            async with (
                self.kept(source.disk) as image,
                qemu.served(image) as stream,
                aclosing(NbdClient(stream, f"disk {source.disk.name}")) as reader,
            ):
                await reader.handshake("", None, (ALLOCATION,))
                await fill(self._image(spare.place), await copied(reader), lambda done: None)
            await self._commit(spare, disk, expected, source)

    async def _needs_snapshot(self, snapshot: Disk) -> bool:
        """Return whether the snapshot still has to be taken. An unfinished one is deleted."""
        if (found := await self.find(snapshot.disk_id)) is not None and found.unfinished:
            await self.delete(snapshot.disk_id)
        return found is None or found.unfinished

    async def replace(self, disk_id: str, by_disk_id: str, seen: Disk | None = None) -> None:
        async with self._spare_id() as spare_id:
            await self._update(
                lambda catalog: _as_seen(catalog, seen).replaced(disk_id, by_disk_id, spare_id, self._host.uuid)
            )

    async def delete(self, disk_id: str, seen: Disk | None = None) -> None:
        async with self._spare_id() as spare_id:
            await self._update(lambda catalog: _as_seen(catalog, seen).deleted(disk_id, spare_id, self._host.uuid))

    async def maintain(self) -> None:
        """Give up the spares that this host has left behind."""
        for spare in (await self._catalog()).spares:
            if spare.host == self._host.uuid and not (lock := self._host.locks[spare.id]).locked():
                async with lock:
                    await self._release(spare.id)

    # ------------------------------------------------------------------------------------------------------ the catalog

    async def _checked(self) -> tuple[Catalog, Any]:
        catalog, version = await self._load()
        if catalog.uuid != self.uuid:
            raise Refused(f"the address of storage {self.name} now leads to other storage")
        return catalog, version

    async def _catalog(self) -> Catalog:
        return (await self._checked())[0]

    async def _entry(self, disk: Disk) -> CatalogEntry:
        return (await self._catalog()).get(disk.disk_id)

    async def _held_entry(self, disk: Disk) -> CatalogEntry:
        """Return the disk's entry, or raise TryAgain if its holder has changed.

        Another host can take a disk that nobody holds, after the caller has looked.
        """
        if (entry := await self._entry(disk)).disk.holder != disk.holder:
            raise TryAgain(f"another host has just taken disk {disk.name}")
        return entry

    async def _update(self, change: Callable[[Catalog], Catalog]) -> Catalog:
        """Each repetition means that another host has made progress."""
        async with self._updating:
            while True:
                old, version = await self._checked()
                if (new := change(old)) == old and not self._is_in_doubt:
                    return new
                self._is_in_doubt = True
                if await self._store(new, version):
                    self._is_in_doubt = False
                    return new

    async def _commit(
        self, spare: Spare, disk: Disk, expected: CatalogEntry | None, source: CatalogEntry | None = None
    ) -> None:
        await self._update(lambda catalog: catalog.committed(spare.id, disk, expected, source))

    @asynccontextmanager
    async def _spare_id(self) -> AsyncIterator[str]:
        """An id under which the caller may leave a spare in the catalog. That is given up at the end."""
        spare_id = uuid.uuid4().hex
        async with self._host.locks[spare_id]:
            try:
                yield spare_id
            except (Exception, trio.Cancelled):
                with suppress(HypervisorError, OSError), trio.CancelScope(shield=True):
                    await self._release(spare_id)
                raise
            with trio.CancelScope(shield=True):
                await self._release(spare_id)

    @asynccontextmanager
    async def _spare(
        self, place: Callable[[Catalog], Place], domain: str = "", *, resumes: bool = False
    ) -> AsyncIterator[Spare]:
        async with self._spare_id() as spare_id:

            def reserved(catalog: Catalog) -> Catalog:
                return catalog.with_spare(Spare(spare_id, self._host.uuid, place(catalog), False, domain, resumes))

            spare = (await self._update(reserved)).spare(spare_id)
            assert spare is not None
            yield spare

    async def _release(self, spare_id: str) -> None:
        catalog = await self._update(lambda catalog: catalog.discarding(spare_id))
        if (spare := catalog.spare(spare_id)) is not None and await self._vacate(catalog, spare):
            await self._free(spare_id)

    async def _free(self, spare_id: str) -> None:
        await self._update(lambda catalog: catalog.without_spare(spare_id))

    def _facts(self, catalog: Catalog, size_bytes: int, used_bytes: int, *, thin: bool = False) -> SrFacts:
        virtual_bytes = sum(each.disk.size_bytes for each in catalog.entries)
        kind, tags = self._spec.kind.value, frozenset(self._spec.tags)
        return SrFacts(self.uuid, self.name, kind, True, size_bytes, used_bytes, virtual_bytes, frozenset(), tags, thin)

    # -------------------------------------------------------------------------------------------------------- the login

    def _network_disk(self, disk_format: str, protocol: str, name: str) -> tuple[Element, Element]:
        """A `<disk>` and its `<source>`. Without the host's cache, a live migration is safe."""
        disk = Element("disk", type="network")
        SubElement(disk, "driver", name="qemu", type=disk_format, cache="none", discard="unmap")
        source = SubElement(disk, "source", protocol=protocol, name=name)
        for address, port in map(split_address, self._spec.addresses):
            SubElement(source, "host", {"name": address} | ({"port": str(port)} if port else {}))
        if self._spec.user:
            login = SubElement(source, "auth", username=self._spec.user)
            SubElement(login, "secret", type=self.login_kind, uuid=self._login_uuid)
        SubElement(disk, "backingStore")
        return disk, source

    def _secret_object(self, secret_format: str) -> tuple[str, tuple[str, ...]]:
        """An id, and arguments that define it. Each image has its own, since one command may open two."""
        name, path = f"secret{uuid.uuid4().hex[:12]}", str(self._secret_file).replace(",", ",,")
        return name, ("--object", f"secret,id={name},format={secret_format},file={path}")

    async def _define_login(self) -> None:
        """Give libvirt the storage's secret, once for each connection.

        libvirt keeps it only in memory, and shows it to nobody but QEMU.
        """
        connection = self._host.libvirt.connection
        if self._spec.user and self._login_at is not connection:
            secret = Element("secret", ephemeral="yes", private="yes")
            SubElement(secret, "uuid").text = self._login_uuid
            usage = SubElement(secret, "usage", type=self.login_kind)
            SubElement(usage, "target" if self.login_kind == "iscsi" else "name").text = f"ringstead-{self._login_uuid}"
            text = tostring(secret, encoding="unicode")
            await self._host.libvirt.call(lambda: connection.secretDefineXML(text).setValue(self._login_value()))
            self._login_at = connection

    async def forget_login(self) -> None:
        """Forget the login for a storage that was removed. A libvirt that does not answer forgets it when it restarts."""
        with suppress(HypervisorError):
            connection = self._host.libvirt.connection
            await self._host.libvirt.call(lambda: connection.secretLookupByUUIDString(self._login_uuid).undefine())


def _as_seen(catalog: Catalog, seen: Disk | None) -> Catalog:
    if seen is not None and (entry := catalog.find(seen.disk_id)) is not None:
        require_seen(entry.disk, seen)
    return catalog
