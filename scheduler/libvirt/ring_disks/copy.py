"""One copy of a replica set: it keeps its promise, and applies its writer's requests to its files.

It decides nothing. Its methods block, and the caller holds `lock`.

Invariants:
- All data is synced before a record or an epoch is stored.
- A file is deleted only after a record without it is durable.
- After a failed write or sync, nothing that was not synced is believed.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from random import Random
from typing import Final, TypeAlias

import xxhash

from scheduler.libvirt.ring_disks import header, stamps
from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.header import Header
from scheduler.libvirt.ring_disks.messages import NO_DIGEST, PAIR, TAG_MASK, WRITE, ZERO, region_key, split_key
from scheduler.libvirt.ring_disks.record import FULL, Record, Status
from scheduler.libvirt.ring_disks.spans import Buffer

Request: TypeAlias = tuple[int, int, int, int, int, Buffer]
"""The fields of `REQUEST`, and the body."""
_SUFFIXES: Final = (".data", ".map")


@cache
def file_name(file: int) -> str:
    """`3.data` and `3.map` belong to layer 3."""
    return f"{file // 2}{_SUFFIXES[file % 2]}"


def _file_numbers(sizes: dict[str, int]) -> dict[int, int]:
    parts = ((*name.partition("."), size) for name, size in sizes.items())
    return {
        2 * int(layer) + _SUFFIXES.index(dot + suffix): size
        for layer, dot, suffix, size in parts
        if layer.isdecimal() and dot + suffix in _SUFFIXES
    }


class Copy:
    """Methods raise OSError; the caller then calls `fail`."""

    def __init__(
        self,
        store: str,
        group: str,
        files: Files,
        boot: str,
        random: Random,
        geometry: Geometry,
        changed: Callable[[], None],
    ) -> None:
        """Reads the files. `changed` is called, in any thread, when `status` has changed."""
        self.store, self.group, self.files = store, group, files
        self._boot, self._geometry, self._changed = boot, geometry, changed
        self.lock = threading.Lock()
        self.session: object | None = None
        """The connection that has the promise."""
        self.is_removed = self._is_repairing = False
        self._writer = self._problem = ""
        self._recent: set[int] = set()
        """The regions that were written since the last `cool`."""
        self._stamps = stamps.Stamps(files, random)
        self._header = self._load()
        epoch, write_count = self._stamps.head
        self._write_count = write_count if epoch == self._header.joined else 0
        self._unsynced = set(_file_numbers(files.sizes()))
        self.status = Status(store, group)
        """Any thread may read this without the lock."""
        self._publish()

    def _load(self) -> Header:
        stored, identity, sizes = header.load(self.files) or Header(), self.files.identity(), self.files.sizes()
        present = _file_numbers(sizes)
        is_trusted = stored.identity == identity
        has_table = is_trusted and self._stamps.load(sizes.get(stamps.NAME, 0))
        cold = self._stamps.values.keys() - self._stamps.hot
        if has_table and not all(split_key(key)[0] in present for key in cold):
            is_trusted = has_table = False  # somebody has deleted a file
            header.save(self.files, replace(stored, identity=""))
        if not has_table:
            regions = {file: range(-(-size // self._geometry.region_bytes)) for file, size in sorted(present.items())}
            self._stamps.rebuild([region_key(file, region) for file in regions for region in regions[file]])
        return stored if is_trusted else replace(stored, identity=identity, is_restored=True, boot="")

    def _publish(self) -> None:
        stored = self._header
        status = Status(
            self.store,
            self.group,
            stored.promised,
            stored.joined,
            stored.record,
            stored.is_restored,
            stored.boot == self._boot,
            self._write_count,
            sum(self._stamps.values.values()) & TAG_MASK,
            self._writer,
            self._problem,
            self.files.used_bytes(),
            self._is_repairing,
        )
        if status != self.status:
            self.status = status
            self._changed()

    def _save(self, stored: Header) -> None:
        self._header = stored  # a failed save may still take effect
        header.save(self.files, stored)

    # --------------------------------------------------------------------------------------------------------- epochs

    def promise(self, epoch: int, session: object, host: str, is_repairing: bool) -> bool:
        """False unless the epoch is higher than any that was promised."""
        if epoch <= self._header.promised or self.is_removed:
            return False
        self.session, self._writer, self._is_repairing = session, host, is_repairing
        self._save(replace(self._header, promised=epoch))
        self._publish()
        return True

    def accept(self, record: Record, *, joins: bool) -> None:
        """Store a record, and delete the files that it does not need."""
        needed = record.layout.files
        self._unsynced &= needed
        self.flush()
        stored = replace(self._header, record=record)
        if joins:
            stored = replace(stored, joined=stored.promised, is_restored=False, boot=self._boot)
        before = self._header
        try:
            self._save(stored)
        except OSError:
            self._header = before  # others must not see what may not be durable
            raise
        if joins:
            self._problem, self._write_count = "", 0
        known = {*_file_numbers(self.files.sizes()), *(split_key(key)[0] for key in self._stamps.values)}
        for file in sorted(known - needed):
            keys = self._stamps.keys_of(file)
            self._stamps.heat(keys)
            self._stamps.doubt(keys)  # in case the removal fails
            self.files.remove(file_name(file))
            self._stamps.forget(keys)
        self._publish()

    def release(self, session: object) -> None:
        """A connection has ended. Raises nothing."""
        if self.session is session:
            self.session, self._writer = None, ""
            with suppress(OSError):
                self._publish()
            self.files.close()

    def fail(self, error: OSError) -> str:
        """End the promise's connection after an error, and return what to tell people. Raises nothing."""
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        self._problem = FULL if is_full else f"its disk fails: {error.strerror or error}"
        self.session, self._writer = None, ""
        self._header = replace(self._header, boot="")
        self._stamps.doubt()
        self.files.drop_cache()
        with suppress(OSError):
            self._save(self._header)
        self.status = replace(self.status, problem=self._problem, writer="", is_intact=False)
        with suppress(OSError):
            self._publish()
        self._changed()
        return self._problem

    # ----------------------------------------------------------------------------------------------------------- data

    def _keys(self, file: int, offset: int, length: int) -> range:
        size = self._geometry.region_bytes
        return range(region_key(file, offset // size), region_key(file, (offset + (length or 1) - 1) // size) + 1)

    def prepare(self, requests: Sequence[Request]) -> None:
        """Before a batch: heat all its regions with one sync."""
        hot, values = self._stamps.hot, self._stamps.values
        cold = {
            key
            for kind, file, offset, length, _, _ in requests
            if kind in (WRITE, ZERO)
            for key in self._keys(file, offset, length)
            if key not in hot and (kind == WRITE or values.get(key))
        }
        if cold:
            self._stamps.heat(sorted(cold))

    def write(self, file: int, offset: int, data: Buffer, tag: int) -> None:
        """Must be called after `prepare`."""
        self._stamp(file, self._keys(file, offset, len(data)), tag)
        self.files.write(file_name(file), offset, data)

    def zero(self, file: int, offset: int, length: int, tag: int) -> None:
        """After `prepare`. Regions without data stay without a stamp, so trimming an empty disk costs nothing."""
        if keys := [key for key in self._keys(file, offset, length) if self._stamps.values.get(key)]:
            self._stamp(file, keys, tag)
            self.files.zero(file_name(file), offset, length)

    def _stamp(self, file: int, keys: Sequence[int], tag: int) -> None:
        values = self._stamps.values
        for key in keys:
            values[key] = (values[key] + tag) & TAG_MASK
            self._recent.add(key)
        self._unsynced.add(file)
        self._write_count += 1

    def flush(self) -> None:
        """Make all writes durable."""
        for file in sorted(self._unsynced):
            self.files.sync(file_name(file))
        self._unsynced.clear()

    def digests(self, file: int, offset: int, length: int) -> bytes:
        """See `DIGESTS`. Raises nothing."""
        name, size = file_name(file), self._geometry.block_bytes
        try:
            data = memoryview(self.files.read(name, offset, length))
        except OSError:
            starts = range(offset, offset + length, size)
            return b"".join(self.digests(file, start, size) for start in starts) if length > size else NO_DIGEST
        return b"".join(xxhash.xxh3_128_digest(data[at : at + size]) for at in range(0, length, size))

    def stamps(self, file: int, offset: int, length: int) -> bytes:
        """See `STAMPS`."""
        values = self._stamps.values
        return b"".join(
            PAIR.pack(key, values.get(key, 0)) for key in (self._keys(file, offset, 1) if length else values)
        )

    @property
    def is_hot(self) -> bool:
        """Whether `cool` has work. It needs no lock."""
        return bool(self._stamps.hot)

    def cool(self, *, everything: bool = False) -> None:
        """Store the stamps of the regions that were not written since the last call."""
        idle = set(self._stamps.hot) if everything else self._stamps.hot - self._recent
        self._recent.clear()
        for file in sorted({split_key(key)[0] for key in idle}):
            self.files.write(file_name(file), 0, b"")  # a cold stamp says that its file exists
            self.files.sync(file_name(file))
        self._stamps.cool(idle)
        self._stamps.set_head(self._header.joined, self._write_count)
        self._publish()
        if self.session is None:
            self.files.close()
