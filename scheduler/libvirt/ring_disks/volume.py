"""A disk and its snapshots in the files of a replica set: reading through layers, and writing to the top.

A volume exists only while its writer has the write lock, so what it keeps in memory is stale only if another host has taken
the lock unnoticed. Changes then fail; readers call `Writer.confirm` first.

Invariants:
- A map's bit is written only after its sector is durable on all current copies, and the write is acknowledged only after
  the bit. So no crash shows a bit without data, and a crash of the writer loses nothing that was acknowledged.
- The layers change only while no request is in flight and everything is flushed.
- What is written to a layer with a key is encrypted before it enters the stream. Without its keys a volume is not ready.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final, Protocol, TypeAlias

import trio

from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt.ring_disks.cipher import SectorCipher
from scheduler.libvirt.ring_disks.findings import in_the_file, on_the_disk
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.keys import DiskKeys
from scheduler.libvirt.ring_disks.layout import Layout, data_file, map_file
from scheduler.libvirt.ring_disks.messages import EXTENTS, PAIR, WRITTEN
from scheduler.libvirt.ring_disks.record import Record
from scheduler.libvirt.ring_disks.spans import Buffer, Span, Spans, bit_runs, overlaps
from scheduler.libvirt.ring_disks.stream import Done, Got, Lost, Superseded, ignore
from scheduler.libvirt.ring_disks.write_list import Slices
from scheduler.libvirt.ring_disks.writer import Writer

Map: TypeAlias = dict[int, int]
"""By page: one bit for each sector that a layer holds."""
Change: TypeAlias = Callable[[Layout], Layout]
_FirstWrite: TypeAlias = tuple[int, int, int, Done, bool]
"""A write to sectors that its layer does not hold yet: layer, start, end, callback, and whether it wants a flush."""
TOOL_S_MAX: Final = 50.0
"""How long a tool's read waits for a holder or an origin that does not answer."""
_MAP_BYTES_MAX = (1 << 32) - 1
_MAP_PAGES_AT_ONCE = 2048


def _tell_all(callbacks: list[Done], is_done: bool) -> None:
    """Call each of these callbacks with the same result."""
    for done in callbacks:
        done(is_done)


def _decrypt(cipher: SectorCipher, offset: int, got: Got, stored: Buffer | None) -> None:
    """Pass the result of a read on, decrypted."""
    got(None if stored is None else cipher.decrypt(offset, stored))


class Unfetched(Protocol):
    """The pages that a lazy layer does not have yet. See `Fetcher` for the members."""

    layer: int

    @property
    def is_stuck(self) -> bool: ...

    def lacks(self, offset: int) -> bool: ...

    def read(self, offset: int, length: int, got: Got, is_guest: bool) -> None: ...

    def next_data(self, start: int, end: int) -> Span | None: ...

    def give_up(self) -> None: ...


class Volume:
    """Reads and writes the layers of one set, while this host has its write lock.

    Offsets and lengths are whole sectors. Requests may be made only while `is_ready`. Coroutines raise Superseded.
    """

    def __init__(self, writer: Writer, geometry: Geometry, keys: DiskKeys) -> None:
        self.writer = writer
        self.stream = writer.stream
        self.geometry = geometry
        self.layout = Layout()
        self.is_released = False
        self.lacks_keys = False
        """Whether `unlock` must succeed before data is read or written."""
        self.ciphers: dict[int, SectorCipher] = {}
        """By layer. A plain one has none."""
        self._keys = keys
        self._ciphers_by_key: dict[int, SectorCipher] = {}
        self._page_sectors = geometry.page_bytes // SECTOR_BYTES
        self.all_sectors = (1 << self._page_sectors) - 1
        """The bits of a page that a layer holds completely. Such pages share this one number."""
        self.maps: dict[int, Map] = {}
        """By layer. A root has none."""
        self.unfetched: Unfetched | None = None
        """Whoever claims a layout with a lazy layer must set this before the first request."""
        self.lock = trio.Lock()
        self._is_quiesced = False
        self._allocating: list[_FirstWrite] | None = None
        """First writes that wait for the next flush. None while no flush for earlier ones is in flight."""
        self._flushing: list[_FirstWrite] = []
        """First writes whose flush is in flight."""
        self.written = Slices(geometry.slice_bytes)
        """What was written since the layout's tracking was brought up to date."""
        self._knows_all_writes = True
        """False if an earlier writer has crashed, and no copy has a list of its writes."""
        self._is_tracked = True
        self.mirrored = (0, 0)
        """The upper and the lower layer of a merge downwards. Writes to the upper one go to both."""
        self.overwritten: Spans | None = None
        """What the guest has written while a merge reads a page."""

    @classmethod
    async def claim(
        cls, writer: Writer, geometry: Geometry, keys: DiskKeys, check: Callable[[Layout], object]
    ) -> Volume:
        """Take the set's write lock, load its maps, and return the volume. `check` gets the layout first, and may raise."""

        def claimed(record: Record) -> Record:
            """Return the record with this writer's lock, and without a spare layer that an earlier writer has left."""
            check(record.layout)
            if record.write_lock == writer.write_lock:
                return record
            layout = record.layout
            if record.write_lock is None:
                record = record.with_list(list_id)
            elif not record.list_id:  # the last writer has not stored which blocks it wrote, and the copies list none
                layout = layout.with_written(None)
            return replace(record, layout=replace(layout, spare=0).pruned()).with_write_lock(writer.write_lock)

        volume = cls(writer, geometry, keys)
        list_id = volume._new_list_id()
        record = await writer.change(claimed)
        volume.layout = record.layout
        volume._is_tracked = record.layout.is_tracked
        if record.checksums and volume._is_tracked and record.list_id != list_id:
            await volume._load_written()
        volume._assign_ciphers()
        for layer, parent in record.layout.layers:
            if parent:
                await volume._load_map(layer)
        return volume

    def _new_list_id(self) -> int:
        """Return an id for the copies' next list of writes. It differs for each writer and version of the record."""
        return self.writer.write_lock.token // 2 + self.writer.record.version + 1

    async def _load_written(self) -> None:
        """Learn from a copy what was written since the tracking was last stored, after a writer has crashed."""
        try:
            self.written = Slices.unpacked(self.geometry.slice_bytes, await self.stream.fetch(0, 0, 0, WRITTEN))
        except Lost:
            self._knows_all_writes = False

    @property
    def is_over(self) -> bool:
        """Whether it has released the write lock, or its writer has ended."""
        return self.is_released or self.stream.is_ended

    @property
    def is_ready(self) -> bool:
        """Whether it takes requests now. Otherwise wait for the stream's `changed`, unless it `is_over` or `lacks_keys`."""
        return not self._is_quiesced and self.stream.has_room and not self.is_over and not self.lacks_keys

    async def unlock(self) -> None:
        """Unwrap the layout's keys, unless that is done. Raises Refused if this host lacks their master key."""
        while self.lacks_keys:
            self._ciphers_by_key |= await self._keys.ciphers(self.layout)
            self._assign_ciphers()
            self.stream.changed.notify()

    def _assign_ciphers(self) -> None:
        """Give each layer of the layout the cipher of its key, or note that one is missing."""
        known = self._ciphers_by_key
        numbers = {layer: self.layout.key_number(layer) for layer, _ in self.layout.layers}
        self.lacks_keys = any(each.first_layer not in known for each in self.layout.keys)
        self.ciphers = {layer: known[number] for layer, number in numbers.items() if number in known}

    # -------------------------------------------------------------------------------------------------------- requests

    def read(self, chain: tuple[int, ...], offset: int, length: int, got: Got, *, is_guest: bool) -> None:
        """Read a range, each sector from the first layer of `chain` that holds it. `got` gets the data, or None.

        Only a guest's read waits longer than TOOL_S_MAX for a lazy layer's origin.
        """
        if len(chain) == 1:
            self._read_layer(chain[0], offset, length, got, is_guest)
            return
        pieces = self._pieces(chain, offset, offset + length)
        if len(pieces) == 1:
            _, _, layer = pieces[0]
            self._read_layer(layer, offset, length, got, is_guest)
            return
        whole = bytearray(length)
        results: list[bool] = []

        def arrived(start: int, data: Buffer | None) -> None:
            """Take the data of one piece. After the last piece, pass the whole range on."""
            results.append(data is not None)
            if data is not None:
                whole[start - offset : start - offset + len(data)] = data
            if len(results) == len(pieces):
                got(whole if all(results) else None)

        for start, end, layer in pieces:
            self._read_layer(layer, start, end - start, partial(arrived, start), is_guest)

    def _read_layer(self, layer: int, offset: int, length: int, got: Got, is_guest: bool) -> None:
        """Read a range of one layer, and decrypt it if the layer has a key. In a lazy layer it must lie in one page."""
        unfetched = self.unfetched
        if unfetched is not None and layer == unfetched.layer and unfetched.lacks(offset):
            unfetched.read(offset, length, got, is_guest)
            return
        cipher = self.ciphers.get(layer)
        if cipher is not None:
            got = partial(_decrypt, cipher, offset, got)
        self.stream.read(data_file(layer), offset, length, got)

    def _masks(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the number of each page in a range, with the bits of its sectors in that range."""
        size = self.geometry.page_bytes
        for page in range(start // size, -(-end // size)):
            low = max(start - page * size, 0) // SECTOR_BYTES
            high = min(end - page * size, size) // SECTOR_BYTES
            yield page, (1 << high) - (1 << low)

    def spans(self, page: int, bits: int) -> Iterator[Span]:
        """Return the byte ranges of the disk that the set bits of one page of a map stand for."""
        start = page * self.geometry.page_bytes
        return ((start + low * SECTOR_BYTES, start + high * SECTOR_BYTES) for low, high in bit_runs(bits))

    def _pieces(self, chain: tuple[int, ...], start: int, end: int) -> list[tuple[int, int, int]]:
        """Split a range by the layer of `chain` that each part is read from. Return each part's start, end and layer."""
        pieces: list[tuple[int, int, int]] = []
        for page, wanted in self._masks(start, end):
            for layer in chain:
                # A root has no map, and holds everything.
                held = wanted & self.maps[layer].get(page, 0) if layer in self.maps else wanted
                pieces += [(*span, layer) for span in self.spans(page, held)]
                wanted ^= held
                if not wanted:
                    break
        return pieces

    async def next_data(self, chain: tuple[int, ...], start: int, end: int) -> Span | None:
        """Return the first part of a range that may hold data in any layer, in whole pages. None if all is a hole."""
        found: list[Span] = []
        if self.unfetched is not None and self.unfetched.layer in chain:  # first, or a page could slip past both looks
            found += filter(None, [self.unfetched.next_data(start, end)])
        bodies: list[Buffer | None] = []
        for layer in chain:  # all at once, before a merge can take one away
            self.stream.read(data_file(layer), start, end - start, bodies.append, EXTENTS, 1)
        await self.stream.changed.until(lambda: len(bodies) == len(chain))
        for body in bodies:
            if body is None:
                found.append((start, end))
            else:
                found.extend(PAIR.iter_unpack(body))
        if not found:
            return None
        low, high = min(found)
        size = self.geometry.page_bytes
        return max(start, low - low % size), min(end, high + -high % size)

    def write(
        self, layer: int, offset: int, length: int, data: Buffer | None, done: Done, *, syncs: bool = False
    ) -> None:
        """Write a range to a layer without children, and call `done` when that may be acknowledged.

        Data of None stands for zeros, which take no space. `syncs` adds a flush. Above a snapshot, the first write of a
        sector is acknowledged only after its data is flushed and its bit in the map is written.
        """
        end = offset + length
        if self._is_tracked:
            self.written.add(offset, length)
        cipher = self.ciphers.get(layer)
        if cipher is not None and data is not None:
            data = cipher.encrypt(offset, data)
        upper, lower = self.mirrored
        if layer == upper:  # both have the newest key
            self.stream.write(data_file(lower), offset, length, data)
            if self.overwritten is not None:
                self.overwritten.add(offset, end)
        held = self.maps.get(layer)
        is_held = held is None or all(held.get(page, 0) & bits == bits for page, bits in self._masks(offset, end))
        if is_held:
            self.stream.write(data_file(layer), offset, length, data, ignore if syncs else done)
            if syncs:
                self.stream.flush(done)
            return
        self.stream.write(data_file(layer), offset, length, data)
        first_write = layer, offset, end, done, syncs
        if self._allocating is None:
            self._allocate([first_write])
        else:
            self._allocating.append(first_write)

    def _allocate(self, batch: list[_FirstWrite]) -> None:
        """Flush the data of these first writes, and then set their bits. Those that arrive meanwhile are the next batch."""

        def flushed(is_done: bool) -> None:
            """Set the bits of the batch, whose data is durable now, and begin the next batch."""
            for layer in {each[0] for each in batch}:
                writes = [each[1:] for each in batch if each[0] == layer]
                self._mark_written(layer, writes)
            self._flushing = []
            next_batch = self._allocating
            self._allocating = None
            if next_batch:
                self._allocate(next_batch)

        self._allocating = []
        self._flushing = batch
        self.stream.flush(flushed)

    def written_sectors(self, layer: int, page: int) -> int:
        """Return the bits of a page's sectors that a layer holds, or will hold when the writes in flight have ended."""
        bits = self.maps[layer].get(page, 0)
        page_start = page * self.geometry.page_bytes
        page_end = page_start + self.geometry.page_bytes
        for written_layer, start, end, _, _ in (*self._flushing, *(self._allocating or ())):
            if written_layer == layer and start < page_end and page_start < end:
                ((_, mask),) = self._masks(max(start, page_start), min(end, page_end))
                bits |= mask
        return bits

    def _mark_written(self, layer: int, writes: list[tuple[int, int, Done, bool]]) -> None:
        """Set the bits of first writes whose data is durable, and then acknowledge them."""
        added: Map = {}
        for start, end, _, _ in writes:
            for page, bits in self._masks(start, end):
                added[page] = added.get(page, 0) | bits
        plain = [done for _, _, done, syncs in writes if not syncs]
        syncing = [done for _, _, done, syncs in writes if syncs]
        self.set_bits(layer, added, partial(_tell_all, plain))
        if syncing:
            self.stream.flush(partial(_tell_all, syncing))

    def set_bits(self, layer: int, added: Map, done: Done = ignore) -> None:
        """Add bits to a layer's map, and write the changed pages to the copies. `done` is called when they have them."""
        held = self.maps[layer]
        for page, bits in added.items():
            bits |= held.get(page, 0)
            held[page] = self.all_sectors if bits == self.all_sectors else bits
        self.write_map(layer, added, done)

    def write_map(self, layer: int, pages: Iterable[int], done: Done = ignore) -> None:
        """Store these pages of a map. It writes whole blocks, so that no copy must read one to get its checksum."""
        held = self.maps[layer]
        size = self._page_sectors // 8
        pages_per_block = self.geometry.grain_bytes // size
        runs = Spans()
        for page in pages:
            first = page - page % pages_per_block
            runs.add(first, first + pages_per_block)
        spans = list(runs)
        for low, high in spans:
            data = bytearray((high - low) * size)
            for page in held.keys() & range(low, high):
                at = (page - low) * size
                data[at : at + size] = held[page].to_bytes(size, "little")
            is_last = high == spans[-1][1]
            self.stream.write(map_file(layer), low * size, len(data), data, done if is_last else ignore)

    async def _load_map(self, layer: int) -> None:
        """Read a layer's map from the copies into memory. Where that is lost, the layer holds the pages, as lost sectors."""
        held: Map = {}
        lost: list[Span] = []
        size = self._page_sectors // 8
        extents = await self.stream.fetch(map_file(layer), 0, _MAP_BYTES_MAX, EXTENTS, _MAP_BYTES_MAX)
        for start, end in PAIR.iter_unpack(extents):
            last = -(-end // size)
            for first in range(start // size, last, _MAP_PAGES_AT_ONCE):
                length = min(last - first, _MAP_PAGES_AT_ONCE) * size
                data, missing = await self.salvage(map_file(layer), first * size, length)
                lost += missing
                for at in range(0, len(data), size):
                    bits = int.from_bytes(data[at : at + size], "little")
                    if bits:
                        held[first + at // size] = self.all_sectors if bits == self.all_sectors else bits
        self.maps[layer] = held
        if lost:
            await self._replace_lost_map(layer, [on_the_disk(map_file(layer), *span) for span in lost])

    async def _replace_lost_map(self, layer: int, spans: list[Span]) -> None:
        """Mark the disk's ranges that a lost map covered as lost. Nobody knows which layer has them."""
        size = self.geometry.page_bytes
        disk_bytes = max(entry.disk.size_bytes for entry in self.layout.entries)
        used = [(start, min(end, disk_bytes)) for start, end in spans if start < disk_bytes]
        for start, end in used:
            for page in range(start, end, size):
                await self.stream.wait(partial(self.stream.lose, data_file(layer), page, min(size, end - page)))
        await self.flush()
        for start, end in used:
            self.maps[layer].update(self._masks(start, end))
            self.stream.note_damage(data_file(layer), start, end - start)
        pages: list[int] = []
        for start, end in spans:
            pages += range(start // size, end // size)
        self.write_map(layer, pages)
        await self.flush()

    def restore_lost_maps(self) -> None:
        """Write the lost parts of maps again, from memory."""
        size = self._page_sectors // 8
        for loss in self.writer.record.lost:
            layer = loss.file // 2
            is_in_map = loss.file == map_file(layer) and layer in self.maps
            if is_in_map and self.is_ready:
                start, end = in_the_file(loss)
                self.write_map(layer, range(start // size, -(-end // size)))

    async def salvage(self, file: int, start: int, length: int) -> tuple[bytes, list[Span]]:
        """Read a range, and return it with its lost parts, which are zeros.

        Raises TryAgain while a member is away that may have them, and Lost if the disk has no checksums to mark them.
        """
        try:
            return await self.stream.fetch(file, start, length), []
        except Lost:
            if not self.writer.record.checksums:
                raise
        end = start + length
        lost = await self._lost_parts(file, start, end)
        data = bytearray(length)
        for low, high in lost.gaps(start, end):
            data[low - start : high - start] = await self.stream.fetch(file, low, high - low)
        return bytes(data), overlaps(lost, start, end)

    async def _lost_parts(self, file: int, start: int, end: int) -> Spans:
        """Scrub the pages that a range touches, and return what no copy has of them.

        Raises TryAgain while a member is away that may have it.
        """
        lost = Spans()
        size = self.geometry.page_bytes
        for page in range(start - start % size, end, size):
            outcome = await self.writer.examine(file, page)
            if outcome.lost and not outcome.is_final:
                raise TryAgain("only a copy that is away may have a block of the disk intact")
            for span in outcome.lost:
                lost.add(*span)
        return lost

    async def rewrite_lost(self, disk_id: str, offset: int, length: int, data: bytes) -> None:
        """Write the sectors of a range that the disk cannot read, and no others. Raises Gone, Refused."""
        async with self.lock, self.quiesced():
            await self.unlock()
            chain = self.layout.chain(self.layout.get(disk_id).layer)
            size = self.geometry.page_bytes
            pieces = self._pieces(chain, offset, offset + length)
            pages = sorted({(data_file(layer), start - start % size) for start, _, layer in pieces})
            outcomes = {page: await self.writer.examine(*page) for page in pages}
            for start, end, layer in pieces:
                lost = outcomes[data_file(layer), start - start % size].lost
                for low, high in overlaps(lost, start, end):
                    part = data[low - offset : high - offset]
                    await self.stream.wait(partial(self.write, chain[0], low, high - low, part, syncs=True))
            for page in pages:
                await self.writer.examine(*page)
        self.writer.scrubber.findings.has_new_losses = True  # the top layer may hide them now
        await self.writer.scrubber.report(at_once=True)

    async def flush(self) -> None:
        """Make all acknowledged writes durable."""
        await self.stream.wait(self.stream.flush)

    # ---------------------------------------------------------------------------------------------------------- layers

    @asynccontextmanager
    async def quiesced(self) -> AsyncIterator[None]:
        """Hold back new requests for the block, which begins once those in flight have ended and are flushed.

        The caller has `lock`.
        """
        if self.is_over:
            raise Superseded("the disk has another writer")
        self._is_quiesced = True
        try:
            await self.stream.changed.until(lambda: self._allocating is None and not self.stream.read_count)
            await self.flush()
            yield
        finally:
            self._is_quiesced = False
            self.stream.changed.notify()

    async def change(self, change: Change, *, releases: bool = False) -> None:
        """Apply `change` to the layout, and store the result. Requests wait meanwhile, and `change` may raise.

        The write lock is released with it if `releases` is set, if another host becomes the holder, or if no disk is left.
        """
        async with self.lock, self.quiesced():
            had_keys = not self.lacks_keys
            await self.commit(change, releases=releases)
            if had_keys:  # so that no request meets a new key locked
                with suppress(Refused):
                    await self.unlock()

    async def commit(self, change: Change, *, releases: bool = False) -> None:
        """Store a changed layout in the record, with the blocks written so far, and use it. The volume is quiesced."""
        misread = set(self.writer.scrubber.findings.misread)
        tracked = self.layout.with_written(sorted(misread) if self._knows_all_writes else None)
        layout = change(tracked.with_slices(int(self.written), self.geometry.slice_bytes)).pruned()
        list_id = self._new_list_id()
        is_held_elsewhere = layout.holder not in ("", self.writer.write_lock.host)
        if is_held_elsewhere or not layout.entries:
            releases = True

        def changed(record: Record) -> Record:
            """Return the record with the new layout, or its tombstone if no disk is left."""
            if not layout.entries:
                return record.deleted()
            if record.write_lock != self.writer.write_lock:
                raise Superseded("the disk has just been deleted")
            write_lock = None if releases else record.write_lock
            return record.with_layout(layout, self.writer.current).with_write_lock(write_lock).with_list(list_id)

        with trio.CancelScope(shield=True):  # requests must not go on while it is open which layer is the top
            await self.writer.change(changed)
        self.layout = layout
        if layout.lazy is None:
            self.unfetched = None
        elif layout.lazy.is_given_up and self.unfetched is not None:
            self.unfetched.give_up()
        self._assign_ciphers()
        self.is_released = releases
        self.written = Slices(self.geometry.slice_bytes)
        self._knows_all_writes = True
        self.writer.scrubber.findings.misread -= misread
        self._is_tracked = layout.is_tracked
        self.maps = {layer: self.maps.get(layer, {}) for layer, parent in layout.layers if parent}
        if releases or self.mirrored not in layout.merges():
            self.mirrored = (0, 0)
