"""Storage in a directory, local or shared: each disk is a chain of qcow2 files.

Problem: a snapshot of a running disk changes our records and the domain, and a crash can come between the two.

Idea: the records change first. They then name an empty overlay on the layer that the domain still writes to, which reads the
same, so a start from the records is right at every moment. The domain is switched afterwards, at the latest by the next
operation on the disk (`settle`), and only then is the snapshot finished.

Invariants:
- A finished snapshot's content never changes.
- Only a disk and its snapshots share layers, apart from cached images. A copy is independent of its source.
"""

from __future__ import annotations

import os
import stat
import uuid
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar
from xml.etree.ElementTree import Element, SubElement

import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import DiskFacts, HypervisorError, NextSr, Progress, Refused, SrFacts, TryAgain
from scheduler.libvirt.agent.files import Unreadable, sync
from scheduler.libvirt.agent.storage import bitmaps, live, pulls, qemu
from scheduler.libvirt.agent.storage.base import QemuImage, Running, require_seen
from scheduler.libvirt.agent.storage.content import Content, fill
from scheduler.libvirt.agent.storage.folder import JOURNAL, LABEL, LOCK_S_MAX, MERGES, Folder, Locked, try_lock
from scheduler.libvirt.agent.storage.layers import CHAIN_MAX, DiskEntry, Layer, Pull, image_name, new_name
from scheduler.libvirt.agent.storage.links import links
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.model import Disk, SrReport
from scheduler.libvirt.tracking import Tracking, Unread
from scheduler.records.disk_ids import cached_image

T = TypeVar("T")

REPORT_S_MAX: Final = 25.0
"""A file server that hangs must not make the whole host silent."""
FREE_BYTES_MIN: Final = 16 << 20
_LOCK_RETRY_S: Final = 0.02


class Directory:
    """A `Storage`. `path` is absolute, and `folder.label` has been called on it by some host."""

    def __init__(
        self, path: Path, sr: str, name: str, host: str, *, shared: bool, tags: frozenset[str] = frozenset()
    ) -> None:
        """Prepare the storage. `sr` and `host` are uuids. Does no I/O."""
        self.uuid = sr
        self.name = name
        self.shared = shared
        self.tags = tags
        self.folder = Folder(path, sr, host)
        self.has_changed = True
        """Whether there may be new layers to merge."""
        self.has_unmerged = False
        self.merge_faults: dict[str, str] = {}
        """By disk id: why its chain is not being shortened."""
        self.paces: dict[str, pulls.Pace] = {}
        """By disk id."""
        self._working = Locks()
        self.real_path = path
        self.file_system = 0
        """Without symbolic links, and its device number; as of the last report."""
        self._thread = trio.CapacityLimiter(1)
        self._cache_mode = ""

    async def transact(self, work: Callable[[], T], *, abandon: bool = False) -> T:
        """Run a function that uses `folder` under the directory's lock."""

        def locked() -> T:
            with self.folder.locked():
                return work()

        async for _ in polls(LOCK_S_MAX, _LOCK_RETRY_S):
            try:
                return await trio.to_thread.run_sync(locked, limiter=self._thread, abandon_on_cancel=abandon)
            except Locked as error:
                failure = error
        raise failure

    # --------------------------------------------------------------------------------------------------------- reading

    async def report(self) -> SrReport:
        problem = f"{self.folder.path} did not answer in {REPORT_S_MAX:.0f} s"
        with trio.move_on_after(REPORT_S_MAX):
            try:
                return await self.transact(self._report, abandon=True)
            except HypervisorError as error:
                problem = str(error)
            except OSError as error:
                problem = f"{error.filename or self.folder.path}: {error.strerror}"
        return SrReport(self._facts(0, 0, 0), problem=problem, caches_images=True)

    def _facts(self, size_bytes: int, used_bytes: int, virtual_bytes: int) -> SrFacts:
        kind = "nfs" if self.shared else "dir"
        return SrFacts(
            self.uuid,
            self.name,
            kind,
            self.shared,
            size_bytes,
            used_bytes,
            virtual_bytes,
            frozenset(),
            self.tags,
            thin=True,
        )

    def _report(self) -> SrReport:
        entries, layers = self.folder.entries().values(), dict(_files(self.folder.layers))
        taken = {name: found.st_blocks * 512 for name, found in layers.items()}
        disks = tuple(replace(entry.disk, used_bytes=taken.get(entry.top, 0)) for entry in entries)
        tops = {entry.top for entry in entries}
        others = [(f"layers/{name}", found) for name, found in layers.items() if name not in tops]
        self.real_path = self.folder.path.resolve()
        self.file_system = self.folder.path.stat().st_dev
        ours = {LABEL, JOURNAL, MERGES, *(path.name for path in links(self.folder) if path.parent == self.real_path)}
        others += [(name, found) for name, found in _files(self.folder.path) if name not in ours]
        space = os.statvfs(self.folder.path)
        used_bytes = (space.f_blocks - space.f_bfree) * space.f_frsize
        size_bytes = used_bytes + space.f_bavail * space.f_frsize
        facts = self._facts(size_bytes, used_bytes, sum(disk.size_bytes for disk in disks if not disk.snapshot_of))
        pulled = {entry.pull.backing for entry in entries if entry.pull}  # these have no mark until the pull ends
        hidden = {f"layers/{name}" for name in self.folder.hidden() | pulled}
        foreign = tuple(self._other(name, found, name in hidden) for name, found in sorted(others))
        broken = self.folder.broken_layers()
        faults = [f"{path} is damaged or missing" for path in broken]
        faults += filter(None, map(self.merge_faults.get, sorted({entry.family for entry in entries})))
        facts = replace(facts, merge_faults=tuple(faults))
        return SrReport(facts, disks, foreign, caches_images=True, broken_layers=broken)

    def file_uuid(self, name: str) -> str:
        """The uuid of a file without a record, by its name in the directory or its absolute path."""
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"{self.uuid}/{os.fsencode(name).decode(errors='replace')}"))

    def _other(self, name: str, found: os.stat_result, is_layer: bool) -> DiskFacts:
        """A hidden layer, or a file that is not known to be ours."""
        shown = os.fsencode(name).decode(errors="replace")
        file_uuid = self.file_uuid(name)
        used_bytes = found.st_blocks * 512
        return DiskFacts(
            file_uuid, self.uuid, shown, found.st_size, used_bytes=used_bytes, frozen=is_layer, internal=is_layer
        )

    async def find(self, disk_id: str) -> Disk | None:
        entry = await self.transact(lambda: self.folder.find(disk_id))
        return None if entry is None else entry.disk

    async def chain(self, disk_id: str) -> list[Layer]:
        """A disk's layers from the top down. Raises Gone."""
        return await self.transact(lambda: self.folder.chain(self.folder.get(disk_id).top))

    async def element(self, disk: Disk) -> Element:
        """See `Storage.element`. The whole chain is given, so libvirt reads no header."""
        chain = await self._chain_to_open(disk)
        if disk.holder == self.folder.host:
            with suppress(TryAgain):  # a domain has it open
                await self._repair_bitmaps(disk.disk_id, chain)
        self._cache_mode = self._cache_mode or await trio.to_thread.run_sync(_cache_mode, self.folder.path / LABEL)
        element = parent = Element("disk", type="file")
        SubElement(element, "driver", name="qemu", type="qcow2", cache=self._cache_mode, discard="unmap")
        for layer in chain:
            if layer is not chain[0]:
                parent = SubElement(parent, "backingStore", type="file")
                SubElement(parent, "format", type="qcow2")
            SubElement(parent, "source", file=str(self.folder.layers / layer.name))
        SubElement(parent, "backingStore")
        return element

    async def image(self, disk: Disk) -> QemuImage:
        return qemu.qcow2(self.folder.layers / (await self._chain_to_open(disk))[0].name)

    async def _chain_to_open(self, disk: Disk) -> list[Layer]:
        def read() -> tuple[DiskEntry, list[Layer]]:
            entry = self.folder.get(disk.disk_id)
            return entry, self.folder.chain(entry.top)

        if self.shared:
            async with self.merge_lock(disk.snapshot_of or disk.disk_id, LOCK_S_MAX):
                pass  # another host's merge has ended, or has noticed that the disk was taken
        entry, chain = await self.transact(read)
        if entry.is_merging and entry.disk.holder in ("", self.folder.host):
            await self.settle(disk.disk_id, None)
            _, chain = await self.transact(read)
        return chain

    @asynccontextmanager
    async def merge_lock(self, disk_id: str, wait_s: float = 0.0) -> AsyncIterator[None]:
        """Keep other hosts from opening or merging the layers of a disk and its snapshots. Raises TryAgain."""
        deadline_s = trio.current_time() + wait_s
        descriptor = await self.transact(lambda: os.open(self.folder.path / MERGES, os.O_RDWR | os.O_CREAT, 0o660))
        try:
            offset = zlib.crc32(disk_id.encode()) >> 1
            async for _ in polls(deadline_s - trio.current_time(), _LOCK_RETRY_S):
                if await trio.to_thread.run_sync(try_lock, descriptor, offset, 1):
                    break
            else:
                raise TryAgain(f"another host is merging the layers of disk {disk_id}")
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(os.close, descriptor)

    # ---------------------------------------------------------------------------------------------------------- making

    @asynccontextmanager
    async def working_on(self, name: str) -> AsyncIterator[Path]:
        """Yield a temporary path at which to make a layer.

        It is deleted afterwards, unless a change has moved it into place.
        """
        path = self.folder.work / name
        async with self._working[name]:  # two callers can want the same image
            try:
                yield path
            finally:
                with trio.CancelScope(shield=True), suppress(OSError):
                    await trio.Path(path).unlink()

    @asynccontextmanager
    async def new_layer(self, size_bytes: int, backing: str = "", name: str = "") -> AsyncIterator[str]:
        """The name of an empty layer, for `Folder.commit`. The directory has been locked before, which checks its label."""
        async with self.working_on(name or new_name()) as path:
            below = ("-u", "-F", "qcow2", "-b", backing) if backing else ()
            await qemu.img("create", "-q", "-f", "qcow2", "-o", "compat=1.1", *below, path, str(size_bytes))
            await trio.to_thread.run_sync(seal, path)
            yield path.name

    def require_room(self, size_bytes: int) -> None:
        """Raise NextSr if the storage is full, or smaller than the disk.

        Disks are thin, so only one that could never be filled is refused. Blocks.
        """
        space = os.statvfs(self.folder.path)
        if space.f_bavail * space.f_frsize < FREE_BYTES_MIN:
            raise NextSr(f"storage {self.name} is full")
        if size_bytes > space.f_blocks * space.f_frsize:
            raise NextSr(f"storage {self.name} is smaller than a disk of {size_bytes:,} bytes")

    def require_free(self, disk_id: str) -> None:
        """Raise TryAgain if the storage has a disk with that id. The caller holds the lock."""
        if self.folder.find(disk_id) is not None:
            raise TryAgain(f"storage {self.name} has a disk {disk_id} already")

    async def create(self, disk: Disk) -> None:
        await self._add(replace(disk, unfinished=True), "")

    async def clone(self, copy: Disk, disk: Disk) -> Disk:
        """Make a finished disk as an overlay on a cached image."""
        await self._add(disk, image_name(copy.owner, cached_image(copy.disk_id)))
        return disk

    async def _add(self, disk: Disk, backing: str) -> None:
        def add(top: str) -> None:
            self.require_free(disk.disk_id)
            if backing and not (self.folder.layers / backing).exists():
                raise TryAgain(f"the cached image of disk {disk.name} was just deleted")
            self.folder.commit(DiskEntry(disk, top), added=[top])

        await self.transact(lambda: self.require_room(disk.size_bytes))
        async with self.new_layer(disk.size_bytes, backing) as top:
            await self.transact(lambda: add(top))

    async def cache(self, copy: Disk, content: Content, progress: Progress) -> Disk:
        """Keep an image under the record `copy`. It appears whole or not at all, and of two hosts the first one wins."""
        name = image_name(copy.owner, cached_image(copy.disk_id))

        def add() -> Disk:
            if self.folder.find(copy.disk_id) is None:
                self.folder.commit(DiskEntry(copy, name), added=[] if (self.folder.layers / name).exists() else [name])
            return self.folder.get(copy.disk_id).disk

        await self.transact(lambda: self.require_room(copy.size_bytes))
        async with self.new_layer(copy.size_bytes, name=name):
            await fill(qemu.qcow2(self.folder.work / name), content, progress)
            return await self.transact(add)

    # -------------------------------------------------------------------------------------------------------- changing

    async def change(self, disk_id: str, change: Callable[[Disk], Disk]) -> Disk:
        """See `Storage.change`. `change` runs in another thread."""

        def work() -> Disk:
            entry = self.folder.get(disk_id)
            if (disk := change(entry.disk)) != entry.disk:
                self.folder.commit(replace(entry, disk=disk))
                self.has_changed |= disk.holder != entry.disk.holder
            return disk

        return await self.transact(work)

    async def settle(self, disk_id: str, running: Running | None) -> DiskEntry:
        """Finish what a crash has left between a disk's record and its domain."""
        entry = await self.transact(lambda: self.folder.get(disk_id))
        if entry.merging:
            if running is not None:
                await live.end_merge(running)
            elif await self.transact(lambda: self._is_merged(entry)):
                await qemu.commit(self.folder.layers / entry.merging)  # QEMU flushes only after it has left the layer
            entry = await self.transact(lambda: self._end_merge(disk_id))
        if entry.pull is not None:
            entry = await self._end_pull(entry, entry.pull, running)
        if running is not None:
            await live.switch([(running, self.folder.layers / entry.top)])
        if entry.tracking is not None and entry.tracking.unread is not None:
            entry = await self._read_bitmap(entry, entry.tracking, entry.tracking.unread)
        return entry

    async def _end_pull(self, entry: DiskEntry, pull: Pull, running: Running | None) -> DiskEntry:
        """Settle a pull that has ended or was interrupted, and return the disk's entry.

        QEMU changes the header without flushing the copies first. It does flush a layer that stops being the top.

        A domain that is gone may have lost copies, so the old header is put back. That fails while a domain has the file.
        """
        if running is None:
            into = self.folder.layers / pull.into
            with suppress(Unreadable):  # without the old layers, the new header is the best there is
                await self.transact(lambda: self.folder.chain(pull.backing))
                await qemu.img("rebase", "-u", "-f", "qcow2", "-F", "qcow2", "-b", pull.backing, into)
                await trio.to_thread.run_sync(sync, into)
        else:
            await live.end_merge(running)
            if (await self.transact(lambda: self.folder.layer(pull.into))).backing != pull.backing:
                top = await self.push(entry, is_live=True) if entry.top == pull.into else self.folder.layers / entry.top
                await live.switch([(running, top)])

        def work() -> DiskEntry:
            self.folder.commit(replace(self.folder.get(entry.disk.disk_id), pull=None))
            self.has_changed |= running is None
            return self.folder.get(entry.disk.disk_id)

        return await self.transact(work)

    def _is_merged(self, entry: DiskEntry) -> bool:
        """Whether the disk's chain now skips the layer that a domain was merging, and that is still there."""
        is_skipped = entry.merging not in [layer.name for layer in self.folder.chain(entry.top)]
        return is_skipped and (self.folder.layers / entry.merging).is_file()

    def _end_merge(self, disk_id: str) -> DiskEntry:
        folder, entry = self.folder, self.folder.get(disk_id)
        if not self._is_merged(entry):
            folder.commit(replace(entry, merging=""))
            return folder.get(disk_id)
        lower = folder.layer(entry.merging).backing
        for layer in folder.chain(entry.top):
            if layer.backing == lower:
                sync(folder.layers / layer.name)  # its new header
        moved = [replace(each, top=lower) for each in folder.entries().values() if each.top == entry.merging]
        folder.commit(replace(entry, merging=""), *moved)
        return folder.get(disk_id)

    async def push(
        self, entry: DiskEntry, size_bytes: int = 0, snapshot: Disk | None = None, *, is_live: bool = False
    ) -> Path:
        """Give a settled disk a new, empty top. The old one becomes the snapshot, or hidden.

        `is_live`: a domain writes to the disk, and is to be switched to the new top.
        """
        tracking = entry.tracking
        if tracking is not None:
            tracking = replace(tracking, unread=Unread(entry.top, snapshot.disk_id if snapshot else "", is_live))
        below = await self.transact(lambda: self._top_with_room(entry))
        size_bytes = max(size_bytes, below.size_bytes)

        def work(top: str) -> None:
            now = self._unchanged(entry)
            written = [replace(now, top=top, tracking=tracking, disk=replace(now.disk, size_bytes=size_bytes))]
            if snapshot is not None:
                self.require_free(snapshot.disk_id)
                written.append(DiskEntry(replace(snapshot, size_bytes=below.size_bytes), entry.top))
            self.folder.commit(*written, added=[top])
            self.has_changed |= snapshot is None and entry.pull is None

        async with self.new_layer(size_bytes, entry.top) as top:
            if tracking is not None and not is_live:
                await bitmaps.add(self.folder.work / top)
            await self.transact(lambda: work(top))
        return self.folder.layers / top

    def _top_with_room(self, entry: DiskEntry) -> Layer:
        chain = self.folder.chain(entry.top)
        if len(chain) >= CHAIN_MAX:
            if self.folder.mergeable(self.folder.all_layers()).keys() & {layer.name for layer in chain[1:]}:
                waiting = f"deleted snapshots of disk {entry.disk.name} are still being merged"
                raise TryAgain(self.merge_faults.get(entry.family, waiting))
            raise Refused(
                f"disk {entry.disk.name} has {CHAIN_MAX} layers, which is the limit; delete some of its snapshots"
            )
        return chain[0]

    def _unchanged(self, entry: DiskEntry) -> DiskEntry:
        if (now := self.folder.get(entry.disk.disk_id)) != entry:
            raise TryAgain(f"another host has just changed disk {entry.disk.name}")
        return now

    async def grow(self, disk: Disk, size_bytes: int, running: Running | None) -> None:
        """See `Storage.grow`. Without a domain the disk gets a larger overlay, so size and record change together."""
        await self.transact(lambda: self.require_room(size_bytes))
        entry = await self.settle(disk.disk_id, running)
        if running is None:
            await self.push(_same_holder(entry, disk), size_bytes)
            return
        # An earlier attempt may have asked for more, and QEMU would cut the disk.
        size_bytes = max(size_bytes, (await self.chain(disk.disk_id))[0].size_bytes)
        await running.resize(size_bytes)
        await self.change(disk.disk_id, lambda found: replace(found, size_bytes=size_bytes))

    async def snapshot(self, disk: Disk, snapshot: Disk, running: Running | None) -> None:
        if (found := await self.find(snapshot.disk_id)) is not None:
            if not found.unfinished:
                return
            await self.delete(snapshot.disk_id)
        if running is None:
            await self.push(_same_holder(await self.settle(disk.disk_id, None), disk), snapshot=snapshot)
            return
        await live.switch([(running, await self.begin_snapshot(disk, snapshot, running))])
        await self.change(snapshot.disk_id, lambda found: replace(found, unfinished=snapshot.unfinished))

    async def begin_snapshot(self, disk: Disk, snapshot: Disk, running: Running) -> Path:
        """Record an unfinished snapshot. The caller switches the domain to the returned layer, and then finishes it."""
        entry = await self.settle(disk.disk_id, running)
        return await self.push(entry, snapshot=replace(snapshot, unfinished=True), is_live=True)

    async def revert(self, disk: Disk, snapshot: Disk) -> None:
        entry = _same_holder(await self.settle(disk.disk_id, None), disk)
        kept = await self.transact(lambda: self.folder.get(snapshot.disk_id))

        def work(top: str) -> None:
            self._unchanged(entry)
            self._unchanged(kept)
            reverted = DiskEntry(replace(entry.disk, size_bytes=kept.disk.size_bytes), top)
            self.folder.commit(reverted, added=[top])
            self.has_changed = True

        async with self.new_layer(kept.disk.size_bytes, kept.top) as top:
            await self.transact(lambda: work(top))

    async def replace(self, disk_id: str, by_disk_id: str, seen: Disk | None = None) -> None:
        def work() -> None:
            old, new = self.folder.find(disk_id), self.folder.find(by_disk_id)
            if new is None:
                self.folder.get(disk_id)
                return
            if old is not None:
                require_seen(old.disk, seen)
            place = replace(new.disk, disk_id=disk_id) if old is None else old.disk
            disk = replace(place, uuid=new.disk.uuid, size_bytes=new.disk.size_bytes, unfinished=new.disk.unfinished)
            snapshots = [
                replace(each, disk=replace(each.disk, snapshot_of=disk_id))
                for each in self.folder.entries().values()
                if each.disk.snapshot_of == by_disk_id
            ]
            self.folder.commit(replace(new, disk=disk), *snapshots, removed=[by_disk_id])
            self.has_changed = True

        await self.transact(work)

    async def delete(self, disk_id: str, seen: Disk | None = None) -> None:
        """See `Storage.delete`. Layers that others read through stay, hidden."""

        def work() -> None:
            if (entry := self.folder.find(disk_id)) is not None:
                require_seen(entry.disk, seen)
                self.folder.commit(removed=[disk_id])
                self.has_changed = True

        await self.transact(work)

    # -------------------------------------------------------------------------------------------------------- tracking

    async def track(self, disk_id: str, running: Running | None) -> None:
        """Track a disk's changes from its next snapshot on. `running` is the domain that writes to it."""
        entry = await self.settle(disk_id, running)
        if entry.tracking is None or not entry.tracking.has_bitmap:
            tracking = (entry.tracking or Tracking()).without_bitmap()
            entry = await self._set_tracking(entry, tracking)
            if running is not None:
                await bitmaps.add_live(running)
                await self._set_tracking(entry, replace(tracking, has_bitmap=True))

    async def untrack(self, disk_id: str, running: Running) -> None:
        """Stop tracking the disk's changes, and remove its bitmap.

        Call it before a migration copies the disk. The copy is not tracked anyway.

        libvirt would have QEMU send the bitmap. QEMU counts that as pending until the guest stops, and with a large disk
        never finds it short enough to stop the guest.
        """
        if (entry := await self.settle(disk_id, running)).tracking is not None:
            await self._set_tracking(entry, None)
        await live.remove_bitmap(running)

    async def _set_tracking(self, entry: DiskEntry, tracking: Tracking | None) -> DiskEntry:
        def work() -> DiskEntry:
            self.folder.commit(replace(self._unchanged(entry), tracking=tracking))
            return self.folder.get(entry.disk.disk_id)

        return await self.transact(work)

    async def _read_bitmap(self, entry: DiskEntry, before: Tracking, unread: Unread) -> DiskEntry:
        """Add the former top's bitmap to the records of the disk and of the snapshot that the layer has become."""
        written = await bitmaps.read(self.folder.layers / unread.layer)
        then = before.without_bitmap() if written is None else before.with_written(written)
        now = replace(then, has_bitmap=then.has_bitmap or not unread.is_live)
        now = now.with_mark(unread.snapshot_id) if unread.snapshot_id else now

        def work() -> DiskEntry:
            changed = [replace(self._unchanged(entry), tracking=now)]
            snapshot = self.folder.find(unread.snapshot_id) if unread.snapshot_id else None
            if snapshot is not None and snapshot.top == unread.layer:
                changed.append(replace(snapshot, tracking=then))
            self.folder.commit(*changed)
            return self.folder.get(entry.disk.disk_id)

        return await self.transact(work)

    async def _repair_bitmaps(self, disk_id: str, chain: list[Layer]) -> None:
        """Remove the bitmaps that a crash has broken, and give a tracked top a new one.

        Call it before a domain opens the disk.
        """
        entry = await self.transact(lambda: self.folder.get(disk_id))
        if entry.tracking is not None:
            entry = await self.settle(disk_id, None)
        has_bitmap = False
        for layer in (each for each in chain if each.has_bitmaps):
            state = await bitmaps.state(self.folder.layers / layer.name)
            has_bitmap |= layer is chain[0] and state is bitmaps.State.GOOD
            if state is bitmaps.State.BROKEN:
                with suppress(TryAgain):  # a backup reads the layer
                    await bitmaps.remove(self.folder.layers / layer.name)
        if entry.tracking is not None and not has_bitmap:
            # Raises TryAgain if a domain has the top open: its bitmap is then in memory, and not lost.
            await bitmaps.state(self.folder.layers / entry.top)
            tracking = entry.tracking.without_bitmap()
            entry = await self._set_tracking(entry, tracking)
            with suppress(Refused):  # the server matters more than its next backup's speed
                await bitmaps.add(self.folder.layers / entry.top)
                await self._set_tracking(entry, replace(tracking, has_bitmap=True))


def _same_holder(entry: DiskEntry, disk: Disk) -> DiskEntry:
    """Return the entry, or raise TryAgain if its holder is no longer that of `disk`.

    On shared storage another host can take a disk that nobody holds, after the caller has looked.
    """
    if entry.disk.holder != disk.holder:
        raise TryAgain(f"another host has just taken disk {disk.name}")
    return entry


def seal(path: Path) -> None:
    """Make a new layer durable, and keep other users out. Blocks."""
    path.chmod(0o660)
    sync(path)


def _files(folder: Path) -> Iterator[tuple[str, os.stat_result]]:
    with os.scandir(folder) as found:
        for each in found:
            with suppress(FileNotFoundError):
                if not each.name.startswith(".") and stat.S_ISREG((facts := each.stat(follow_symlinks=False)).st_mode):
                    yield each.name, facts


def _cache_mode(file: Path) -> str:
    """Return QEMU's cache mode for a file.

    QEMU bypasses the host's cache where it can. Live migration over shared storage is safe only then.
    """
    try:
        os.close(os.open(file, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC))
    except FileNotFoundError:
        raise
    except OSError:
        return "writeback"
    return "none"
