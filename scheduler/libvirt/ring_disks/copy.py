"""One copy of a replica set: it keeps its promise, and applies its writer's requests to its files.

It decides nothing. Its methods block, and the caller holds `lock`.

Invariants:
- All data is synced before a record or an epoch is stored.
- A file is deleted only after a record without it is durable.
- After a failed write or sync, nothing that was not synced is believed. A write that finds no room loses no other.
- It promises nothing once its path leads to other files, or a file has shrunk.
- While its header names a list of writes, a slice is in that list before it changes.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from random import Random
from typing import Final, TypeAlias

import xxhash

from scheduler.libvirt.ring_disks import header, loading, stamps
from scheduler.libvirt.ring_disks.checked_files import SUMS_SUFFIX, CheckedFiles, file_name, file_number, sums_name
from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.findings import on_the_disk
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.header import Header
from scheduler.libvirt.ring_disks.layout import data_file
from scheduler.libvirt.ring_disks.messages import LOSE, NO_DIGEST, PAIR, TAG_MASK, WRITE, ZERO, region_key, split_key
from scheduler.libvirt.ring_disks.record import FULL, Record, Status
from scheduler.libvirt.ring_disks.room import NO_SPACE, NoRoom, Room
from scheduler.libvirt.ring_disks.spans import Buffer, Span
from scheduler.libvirt.ring_disks.write_list import Slices, WriteList

Request: TypeAlias = tuple[int, int, int, int, int, Buffer]
"""The fields of `REQUEST`, and the body."""
_ELECTION_REGIONS: Final = 2
"""How much of the reserve an election may use to make this copy equal. That covers the writes that were in flight."""


@dataclass(frozen=True)
class StoreContext:
    """What all copies of a store share."""

    store: str
    boot: str
    random: Random
    geometry: Geometry
    room: Room
    changed: Callable[[], None]
    """Called, in any thread, when a copy's `status` has changed."""


class Copy:
    """The files, header and stamps of one replica set in one store. Methods raise OSError; the caller then calls `fail`."""

    def __init__(self, group: str, files: Files, context: StoreContext) -> None:
        """Load the copy from its files."""
        self.group = group
        self.files = files
        self._context = context
        self._geometry = context.geometry
        self.grain_bytes = context.geometry.grain_bytes
        self.lock = threading.Lock()
        self.session: object | None = None
        """The connection that has the promise."""
        self.is_removed = False
        self._is_repairing = False
        self.is_replaced = False
        """Whether its files are no longer those that it has read. Its store then loads it anew."""
        self.is_in_election = False
        self._writer = ""
        self._problem = ""
        self._recent: set[int] = set()
        """The regions that were changed since `begin_cleaning`."""
        self._stamps = stamps.Stamps(files, context.random)
        loaded = loading.load(files, self._stamps, context.geometry)
        self._header = loaded.header
        self._is_doubtful = loaded.is_doubtful
        epoch, write_count = self._stamps.head
        self._write_count = write_count if epoch == self._header.joined else 0
        self._sizes = self._layer_sizes()
        self._unsynced = self._file_numbers()
        self.layers = CheckedFiles(files, context.geometry, self._stamps.unchecked)
        self.layers.is_on = any(name.endswith(SUMS_SUFFIX) for name in self._sizes)
        self._has_refused = False
        """Whether it has refused a write for lack of room, and has seen no room since."""
        self._election_bytes = 0
        """What elections have taken of the reserve since it last joined."""
        self._merged_into: set[int] = set()
        """The data files that are the lower layer of a possible merge downwards."""
        self._follow(self._header.record)
        self._list = WriteList(files, context.geometry.slice_bytes)
        self._load_list()
        self.status = Status(context.store, group)
        """Any thread may read this without the lock."""
        self._publish()

    def _layer_sizes(self) -> dict[str, int]:
        """Return the sizes of the layers' data, map and checksum files, by name."""
        return {name: size for name, size in self.files.sizes().items() if file_number(name) is not None}

    def _file_numbers(self) -> set[int]:
        """Return the numbers of the data and map files that exist, or whose checksums do."""
        return {file for file in map(file_number, self.files.sizes()) if file is not None}

    def _follow(self, record: Record | None) -> None:
        """Take from a record whether to keep checksums, which files merges write to, and which have lost sectors."""
        if record is not None:
            self.layers.is_on |= record.checksums
            self._merged_into = {data_file(lower) for _, lower in record.layout.downward_merges()}
            self.layers.with_losses = {loss.file for loss in record.lost}

    def _publish(self) -> None:
        """Bring `status` up to date, and tell the store if it has changed."""
        stored = self._header
        status = Status(
            store=self._context.store,
            group=self.group,
            promised=stored.promised,
            joined=stored.joined,
            record=stored.record,
            is_restored=stored.is_restored or self.is_replaced,
            is_intact=stored.boot == self._context.boot,
            write_count=self._write_count,
            stamp_sum=self._stamp_sum(),
            writer=self._writer,
            problem=self._problem,
            used_bytes=self.files.used_bytes(),
            is_repairing=self._is_repairing,
            is_doubtful=self._is_doubtful,
            has_checksums=self.layers.is_on and not self._stamps.unchecked,
            list_id=stored.list_id,
        )
        if status != self.status:
            self.status = status
            self._context.changed()

    def _stamp_sum(self) -> int:
        """Return the sum of the stamps. It is not 0 for a new copy that has data, so that such a copy gets a tombstone.

        A repair sets a region's stamp only after it has written all of its data.
        """
        values = self._stamps.values
        total = sum(values.values()) & TAG_MASK
        is_being_filled = self._header.record is None and bool(values)
        return total or int(is_being_filled)

    def _save(self, stored: Header) -> None:
        """Make this the copy's header, and store it durably."""
        self._header = stored  # a failed save may still take effect
        header.save(self.files, stored)

    def greeting(self) -> Status:
        """Return its status for a writer, with whether it lacks room. It needs no lock, and raises nothing."""
        if self._has_refused:
            with suppress(OSError):
                self._context.room.measure()
            self._has_refused = self._context.room.is_full
        return replace(self.status, lacks_room=self._has_refused)

    # ------------------------------------------------------------------------------------------------------- identity

    def require_same_files(self) -> None:
        """Raise ESTALE unless its path still leads to the files as it has left them. A `chown` does no harm."""
        identity = self.files.identity()
        sizes = self._layer_sizes()
        has_shrunk = any(sizes.get(name, -1) < size for name, size in self._sizes.items())
        is_same = identity == self._header.identity
        is_touched = not is_same and loading.has_same_inodes(self._header.identity, identity)
        is_rolled_back = has_shrunk or self._stamps.has_other_head()
        if is_rolled_back or (is_touched and not self._is_as_left()):
            self.is_replaced = True
        if self.is_replaced or not (is_same or is_touched):
            raise OSError(errno.ESTALE, "its files were replaced or truncated")
        self._sizes = sizes
        if is_touched:
            self._save(replace(self._header, identity=identity))

    def _is_as_left(self) -> bool:
        """Tell whether the stamps and the header are as it has written them, as after a `chown`."""
        return self._stamps.matches_disk() and header.load(self.files) == self._header

    def _may_be_restored(self) -> bool:
        """Tell whether others have touched its files since the last check. After an error, a `chown` counts too.

        The copy is about to write its stamps and its header again, which would hide a restore.
        """
        try:
            return self.files.identity() != self._header.identity or self._stamps.has_other_head()
        except OSError:
            return False

    def forget_cache(self) -> None:
        """Durably note that writes which were not synced may be gone, as after a power cut."""
        self._save(replace(self._header, boot=""))
        self._list = WriteList(self.files, self._geometry.slice_bytes)
        self._load_list()
        self._publish()

    # --------------------------------------------------------------------------------------------------- list of writes

    def _load_list(self) -> None:
        """Read the list of writes that the header names. A restored copy has none."""
        stored = self._header
        if not stored.list_id:
            return
        size = self._geometry.region_bytes
        regions = sorted(map(split_key, self._stamps.dirty))
        dirty = [(region * size, (region + 1) * size) for file, region in regions if file == data_file(file // 2)]
        if not stored.is_restored:
            with self._listing():
                self._list.load(stored.list_id, dirty, is_intact=stored.boot == self._context.boot)
        if not self._list.id:
            self._header = replace(stored, list_id=0)  # a promise stores that before the next write

    @contextmanager
    def _listing(self) -> Iterator[None]:
        """Give the list of writes up if the block fails, as on a full store. The copy goes on without one."""
        try:
            yield
        except OSError:
            self._drop_list()

    def _drop_list(self) -> None:
        """Durably note that the copy has no list of writes."""
        self._list.drop()
        if self._header.list_id:
            self._save(replace(self._header, list_id=0))

    def _list_changes(self, requests: Sequence[Request]) -> None:
        """Add the slices that a batch will change to the list of writes. Their regions are marked already."""
        add = self._list.slices.add
        runs: list[Span] = []
        must_sync = False
        for kind, file, offset, length, _, _ in requests:
            if kind not in (WRITE, ZERO) or not length:
                continue
            is_map = file & 1
            if is_map:
                # A current copy gets a bit only after the request for its sector. A repair may send the bit alone.
                if self._header.joined == self._header.promised:
                    continue
                offset, end = on_the_disk(file, offset, offset + length)
                length = end - offset
            run = add(offset, length)
            if run is None:
                continue
            runs.append(run)
            if is_map or (kind == ZERO and not self._stamps.dirty.issuperset(self._keys(file, offset, length))):
                must_sync = True  # no dirty region would show it after a power cut
        if runs:
            with self._listing():
                self._list.append(runs)
                if must_sync:
                    self._list.sync()

    def written(self) -> bytes:
        """Return the reply to WRITTEN. Raises ENODATA if the copy has no list."""
        if not self._list.id:
            raise OSError(errno.ENODATA, "it has no list of writes")
        return self._list.slices.packed()

    def set_written(self, list_id: int, body: Buffer) -> None:
        """Take over the list of a copy that is equal to this one, or have none. The header names it after the JOIN."""
        self._drop_list()
        if body:
            with self._listing():
                self._list.begin(list_id, Slices.unpacked(self._geometry.slice_bytes, body))
                self._list.sync()

    # --------------------------------------------------------------------------------------------------------- epochs

    def promise(self, epoch: int, session: object, host: str, is_repairing: bool) -> bool:
        """Durably promise an epoch, and obey only that session from now on.

        Return False unless the epoch is higher than any that was promised, and the copy still exists.
        """
        if epoch <= self._header.promised or self.is_removed:
            return False
        self.require_same_files()
        self.session = session
        self._writer = host
        self._is_repairing = is_repairing
        self.is_in_election = False
        self._save(replace(self._header, promised=epoch))
        self._publish()
        return True

    def accept(self, record: Record, *, joins: bool) -> None:
        """Sync the data, store a record, and delete the files that it does not need.

        With `joins`, the copy also joins the epoch that it has promised.
        """
        needed = record.layout.files
        self._unsynced &= needed
        self.flush()
        begins_list = not joins and self._header.record is not None and record.list_id != self._header.record.list_id
        has_list = begins_list or self._list.id == record.list_id
        stored = replace(self._header, record=record, list_id=record.list_id if has_list else 0)
        if joins:
            stored = replace(stored, joined=stored.promised, is_restored=False, boot=self._context.boot)
        before = self._header
        try:
            self._save(stored)
        except OSError:
            self._header = before  # others must not see what may not be durable
            raise
        self._follow(record)
        if not stored.list_id:
            self._list.drop()
        elif begins_list:
            with self._listing():
                self._list.begin(record.list_id)
        if joins:
            self._problem = ""
            self._write_count = 0
            self._election_bytes = 0
            self._is_doubtful = False
            self.is_in_election = False
        stamped = {split_key(key)[0] for key in self._stamps.values}
        known = self._file_numbers() | stamped
        for file in sorted(known - needed):
            self._remove(file)
            self._has_refused = False  # after a merge, the refused writes may need no new blocks
        self._publish()

    def _remove(self, file: int) -> None:
        """Delete one data or map file, with its checksums and its stamps."""
        keys = self._stamps.keys_of(file)
        self._stamps.mark_dirty(keys)
        self._invalidate(keys)  # in case the removal fails
        for name in (file_name(file), sums_name(file)):
            self._sizes.pop(name, None)
            self.files.remove(name)
        self._stamps.forget(keys)

    def _invalidate(self, keys: Collection[int]) -> None:
        """Give these dirty regions random stamps and count them as unchecked, as a crash does."""
        self._stamps.randomize(keys)
        self._stamps.unchecked.update(keys)

    def release(self, session: object) -> None:
        """Forget a session whose connection has ended. Close the files unless another has the promise. Raises nothing."""
        if self.session is session:
            self.session = None
            self._writer = ""
            with suppress(OSError):
                self._publish()
        if self.session is None:
            self.files.close()

    def fail(self, error: OSError) -> str:
        """Mark the copy as failed after an error, and stop obeying its writer. Return the reason to show. Raises nothing."""
        is_full = error.errno in NO_SPACE
        self._problem = FULL if is_full else f"its disk fails: {error.strerror or error}"
        self._has_refused |= is_full
        self.session = None
        self._writer = ""
        if not isinstance(error, NoRoom):
            self._lose_unsynced(error)
        self.status = replace(
            self.status,
            problem=self._problem,
            writer="",
            is_intact=self._header.boot == self._context.boot,
            is_restored=self._header.is_restored or self.is_replaced,
        )
        with suppress(OSError):
            self._publish()
        self._context.changed()
        return self._problem

    def _lose_unsynced(self, error: OSError) -> None:
        """Stop believing what was not synced, after an I/O error. Try to store that in the header. Raises nothing."""
        self._header = replace(self._header, boot="", list_id=0)
        self._list.drop()
        self._invalidate(self._stamps.dirty)
        if error.errno in (errno.ESTALE, errno.ENOENT) or self._may_be_restored():
            self.is_replaced = True
        if error.errno in NO_SPACE:
            self._context.room.note_failure()
            self._context.room.drop_ballast()
        with suppress(OSError):
            if not self.is_replaced:
                self.files.drop_cache()
                with suppress(OSError):  # the header matters more
                    self._stamps.write_again()
                self._save(self._header)
            elif loading.has_same_inodes(self._header.identity, self.files.identity()):
                self._save(replace(self._header, identity=""))  # only a layer's file is another, which a load can't see

    # -------------------------------------------------------------------------------------------------------- changes

    def _keys(self, file: int, offset: int, length: int) -> range:
        """Return the keys of the regions that a range of a file touches. An empty range touches the one at its offset."""
        size = self._geometry.region_bytes
        first_key = region_key(file, 0)
        last_byte = offset + (length or 1) - 1
        return range(first_key + offset // size, first_key + last_byte // size + 1)

    def prepare(self, requests: Sequence[Request]) -> None:
        """Note which regions and slices a batch will change. Call it before applying the batch.

        Raises NoRoom if the file system is too full for that.
        """
        self._mark_regions(requests)
        if self._list.id:
            self._list_changes(requests)

    def _mark_regions(self, requests: Sequence[Request]) -> None:
        """Durably mark all regions as dirty that a batch will change, with one sync. Raises NoRoom."""
        dirty = self._stamps.dirty
        values = self._stamps.values
        clean: set[int] = set()
        size = self._geometry.region_bytes
        for kind, file, offset, length, tag, _ in requests:
            if offset % size + length <= size and region_key(file, offset // size) in dirty:  # the usual case
                continue
            changes_stamps = kind in (WRITE, ZERO) or (kind == LOSE and tag)
            if not changes_stamps:
                continue
            for key in self._keys(file, offset, length):
                # Zeros change nothing in a region without data.
                if key not in dirty and (kind != ZERO or values.get(key)):
                    clean.add(key)
        if not clean:
            return
        try:
            self._stamps.mark_dirty(sorted(clean))
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._context.room.note_failure()
            self._context.room.drop_ballast()
            raise NoRoom from error
        if not self.layers.is_on:
            self._stamps.unchecked.update(clean)

    def write(self, file: int, offset: int, data: Buffer, tag: int) -> bool:
        """Write data without syncing it, and add `tag` to its regions' stamps. Call `prepare` first. Raises NoRoom.

        Return False if it has covered a part of a damaged block.
        """
        length = len(data)
        if not self._context.room.take(length + self._geometry.grain_bytes):
            self._require_reserve(file, offset, length)
        return self._write_booked(file, offset, data, tag)

    def write_blocks(self, file: int, requests: Sequence[Request]) -> Iterator[int]:
        """Apply writes of whole blocks as `write` does, but together. Yield how many more are done, until all are.

        The copy must keep checksums.
        """
        booked_bytes = sum([request[3] for request in requests]) + len(requests) * self._geometry.grain_bytes
        write = self.write
        count = 0
        if self._context.room.take(booked_bytes):
            write = self._write_booked
            count = self.layers.write_blocks(file, [(request[2], request[5]) for request in requests])
            self._stamp_all(file, requests[:count])
            yield count
        for _, _, offset, _, tag, data in requests[count:]:
            write(file, offset, data, tag)
            yield 1

    def _write_booked(self, file: int, offset: int, data: Buffer, tag: int) -> bool:
        """Do the work of `write`, once there is room."""
        length = len(data)
        self._stamp(file, self._keys(file, offset, length), tag)
        try:
            return self.layers.write(file, offset, data)
        except OSError as error:
            raise self._after_failed_write(error, file, offset, length) from error

    def zero(self, file: int, offset: int, length: int, tag: int) -> bool:
        """Make a range read as zeros, and free its space. Otherwise it is like `write`.

        Regions without data stay without a stamp, so trimming an empty disk costs nothing. A scrub has the tag 0, and
        removes what a drive has put into such a region.
        """
        keys = [key for key in self._keys(file, offset, length) if self._stamps.values.get(key)]
        if tag and not keys:
            return True
        self._stamp(file, keys, tag)
        try:
            return self.layers.zero(file, offset, length)
        except OSError as error:
            raise self._after_failed_write(error, file, offset, length) from error

    def lose(self, file: int, offset: int, length: int, tag: int) -> None:
        """Mark the sectors of a range as lost, so that reads of them fail. Call `prepare` first.

        A scrub has the tag 0, and marks no region dirty. Otherwise a crash would discredit the checksum that shows the loss.
        """
        keys = self._keys(file, offset, length) if tag else ()
        self._stamp(file, keys, tag)
        self.layers.lose(file, offset, length)

    def _stamp(self, file: int, keys: Sequence[int], tag: int) -> None:
        """Add a change's tag to the stamps of its regions, count it, and note that the file needs a sync."""
        values = self._stamps.values
        for key in keys:
            values[key] = (values[key] + tag) & TAG_MASK
            self._recent.add(key)
        self._unsynced.add(file)
        self._write_count += 1

    def _stamp_all(self, file: int, writes: Sequence[Request]) -> None:
        """Do as `_stamp` for each of these writes, none of which is empty."""
        values = self._stamps.values
        size = self._geometry.region_bytes
        first_key = region_key(file, 0)
        for _, _, offset, length, tag, _ in writes:
            key = first_key + offset // size
            last_key = first_key + (offset + length - 1) // size
            while key <= last_key:
                values[key] = (values[key] + tag) & TAG_MASK
                self._recent.add(key)
                key += 1
        if writes:
            self._unsynced.add(file)
        self._write_count += len(writes)

    def _is_guests_data(self, file: int) -> bool:
        """Tell whether a write to this file counts as the guest's. Those of maps, merges and elections don't."""
        is_data_file = file == data_file(file // 2)
        return is_data_file and file not in self._merged_into and not self.is_in_election

    def _require_reserve(self, file: int, offset: int, length: int) -> None:
        """Raise NoRoom unless a write needs no new blocks, or may take them from the reserve."""
        extents = self.files.extents(file_name(file), offset, offset + length, length)
        new_bytes = length - sum(end - start for start, end in extents)
        is_over_budget = False
        if self.is_in_election:
            self._election_bytes += new_bytes
            is_over_budget = self._election_bytes > _ELECTION_REGIONS * self._geometry.region_bytes
        if new_bytes and (self._is_guests_data(file) or is_over_budget):
            self._context.room.refuse(length + self._geometry.grain_bytes)
            raise NoRoom

    def _after_failed_write(self, error: OSError, file: int, offset: int, length: int) -> OSError:
        """Return the error to raise for a failed write.

        If the file system is full, only this write is in doubt. It is undone where that is possible, and NoRoom is returned.
        """
        if error.errno not in NO_SPACE:
            return error
        self._context.room.note_failure()
        if not self._is_guests_data(file):
            self._context.room.drop_ballast()
        keys = [key for key in self._keys(file, offset, length) if key in self._stamps.dirty]
        self._stamps.randomize(keys)
        if not self.layers.undo_failed_write(file, offset, length):
            self._stamps.unchecked.update(keys)
        return NoRoom()

    def flush(self) -> None:
        """Make all writes durable. Their checksums follow with the stamps, unless they may set or clear a mark of loss."""
        for file in sorted(self._unsynced):
            self.files.sync(file_name(file))
            # The record lists no loss that a layer above hides, but a merge overwrites it.
            may_hide_losses = self.layers.is_on and file in self._merged_into
            if file in self.layers.with_losses or may_hide_losses:
                self.files.sync(sums_name(file))
        self._unsynced.clear()

    # ---------------------------------------------------------------------------------------------------- comparisons

    def digests(self, file: int, offset: int, length: int) -> bytes:
        """Return a digest of each block in a range, and NO_DIGEST for one that cannot be read. Raises nothing."""
        size = self._geometry.block_bytes
        try:
            data = memoryview(self.layers.read(file, offset, length))
        except OSError:
            if length <= size:
                return NO_DIGEST
            starts = range(offset, offset + length, size)
            return b"".join(self.digests(file, start, size) for start in starts)
        return b"".join(xxhash.xxh3_128_digest(data[at : at + size]) for at in range(0, length, size))

    def check(self, file: int, offset: int, length: int) -> bytes:
        """Return the reply to CHECK: whether the region is checked, and a range's actual and stored checksums.

        Raises nothing.
        """
        is_checked = self.layers.is_checked(file, offset)
        actual = self.layers.actual_sums(file, offset, length)
        return bytes([is_checked]) + actual + self.layers.stored_sums(file, offset, length)

    def digest_of_sums(self, file: int, offset: int) -> bytes:
        """Return a digest of the stored checksums of the region at an offset; empty if unchecked. Raises nothing."""
        if not self.layers.is_checked(file, offset):
            return b""
        sums = self.layers.stored_sums(file, offset, self._geometry.region_bytes)
        return bytes(xxhash.xxh3_128_digest(sums))

    def stamps(self, file: int, offset: int, length: int) -> bytes:
        """Return the packed keys and stamps of all regions. With a length, only those of the region at the offset."""
        if length:
            return self._pairs(self._keys(file, offset, 1))
        return self._pairs(self._stamps.values)

    def unchecked(self) -> bytes:
        """Return the packed keys and stamps of the regions whose checksums are missing or may be stale."""
        return self._pairs(self._stamps.unchecked)

    def _pairs(self, keys: Collection[int]) -> bytes:
        """Pack each region's key and stamp as a `PAIR`."""
        return b"".join(PAIR.pack(key, self._stamps.values.get(key, 0)) for key in keys)

    def set_sums(self, file: int, offset: int, sums: Buffer) -> None:
        """Store the checksums that a repair has sent, from the block at an offset on. The region counts as busy."""
        self._recent.update(self._keys(file, offset, 1))
        self.layers.set_sums(file, offset, sums)

    def mark_checked(self, file: int, offset: int) -> None:
        """Note that each block of the region at an offset has its checksum.

        A clean region is synced, and its slot written now. A dirty region's slot follows when it becomes clean.
        """
        (key,) = self._keys(file, offset, 1)
        if key not in self._stamps.unchecked:
            return
        if key in self._stamps.dirty:
            self._recent.add(key)
            self._stamps.unchecked.remove(key)
        else:
            self._grow(key)
            self.files.sync(file_name(file))
            self.files.sync(sums_name(file))
            self._stamps.unchecked.remove(key)
            self._stamps.mark_clean([key])
        if not self._stamps.unchecked:
            self._publish()

    # -------------------------------------------------------------------------------------------------------- cleaning

    @property
    def is_dirty(self) -> bool:
        """Whether any region is dirty, so that `begin_cleaning` has work. It needs no lock."""
        return bool(self._stamps.dirty)

    def _grow(self, key: int) -> None:
        """Extend a region's data and checksum files to its end with holes, so that a later truncation shows."""
        for name, size_bytes in loading.region_ends(key, self._geometry).items():
            self.files.grow(name, size_bytes)

    def begin_cleaning(self, *, everything: bool) -> tuple[set[int], list[str]]:
        """Return the dirty regions that were idle since the last call, and the files of checksums to sync for them.

        With `everything`, all dirty regions count as idle. The caller syncs the files, which covers busy regions too, and
        then calls `finish_cleaning`. On a hard disk that sync can take many seconds, so the caller does it without the lock.
        """
        dirty = self._stamps.dirty
        idle = set(dirty) if everything else dirty - self._recent
        self._recent.clear()
        if not self.layers.is_on:
            return idle, []
        names = sorted({sums_name(split_key(key)[0]) for key in dirty})
        for key in sorted(idle - self._stamps.unchecked):
            self._grow(key)
        for name in names:
            self.files.grow(name, 0)
        return idle, names

    def finish_cleaning(self, idle: set[int]) -> None:
        """Sync the data and store the stamps of those `idle` regions that have not changed since `begin_cleaning`."""
        idle = (idle & self._stamps.dirty) - self._recent
        for file in sorted({split_key(key)[0] for key in idle}):
            self.files.grow(file_name(file), 0)  # a clean stamp says that its file exists
            self.files.sync(file_name(file))
        if idle:
            with self._listing():
                self._list.sync()
        self._stamps.mark_clean(idle)
        self._stamps.set_head(self._header.joined, self._write_count)
        self._publish()
