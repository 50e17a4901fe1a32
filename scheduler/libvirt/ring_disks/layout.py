"""A disk and its snapshots as a tree of layers. Pure.

A layer reads through to its parent where its map has no bit. A root has no map. Each disk and snapshot names one layer.

Invariants:
- Only a layer without children is written to, except by a merge.
- A merge joins a layer that nothing names with its only child. It changes nothing that the child reads.
- A layer's key follows from its number. A new layer has the newest key, and so has every layer that a client may write.
- A lazy layer is a root that nothing names. It takes part in no merge.
- A layer's number is never used again, so a new layer's files are empty.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Gone, Refused, TryAgain
from scheduler.drivers.origins import Origin
from scheduler.libvirt.master_keys import WrappedKey
from scheduler.libvirt.model import Disk
from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.libvirt.tracking import Tracking

SNAPSHOTS_MAX: Final = 100
"""The snapshots of one disk, and the deleted ones that wait for their merge. A read looks into the map of each layer."""


def data_file(layer: int) -> int:
    """Return the number of the file with a layer's sectors."""
    return 2 * layer


def map_file(layer: int) -> int:
    """Return the number of the file with a layer's map, which has one bit for each sector that the layer holds."""
    return 2 * layer + 1


@dataclass(frozen=True, slots=True)
class LayoutEntry:
    """A disk or snapshot, its top layer, and the tracking of changed blocks for its backups."""

    disk: Disk
    layer: int
    tracking: Tracking | None = None


@dataclass(frozen=True, slots=True)
class LayerKey:
    """The key of the layers from a number on, up to the next key's first layer."""

    first_layer: int
    key: WrappedKey


@dataclass(frozen=True, slots=True)
class LazyLayer:
    """A root that is still being filled from its origin; see fetching.py."""

    layer: int
    origin: Origin
    is_given_up: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    """Whether an operator has accepted zeros for the pages that it lacks."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The disks and layers of one replica set. At most one entry is not a snapshot."""

    entries: tuple[LayoutEntry, ...] = ()
    layers: tuple[tuple[int, int], ...] = ()
    """Each layer's number and its parent's, ascending. A root's parent is 0."""
    last_layer: int = 0
    spare: int = 0
    """A root that is being filled, to become a disk's content."""
    serial: int = 0
    """Counts the changes that callers have asked for, so that a stalled request cannot act on a later state."""
    keys: tuple[LayerKey, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    """The oldest first. Layers before the first key are plain."""
    lazy: LazyLayer | None = field(default=None, metadata=OMITTED_IF_DEFAULT)

    @property
    def files(self) -> frozenset[int]:
        """The numbers of all layers' data and map files."""
        data = [data_file(layer) for layer, _ in self.layers]
        maps = [map_file(layer) for layer, parent in self.layers if parent]
        return frozenset(data + maps)

    @property
    def holder(self) -> str:
        """The only host that may write, or empty."""
        return next((entry.disk.holder for entry in self.entries if entry.disk.holder), "")

    @property
    def is_tracked(self) -> bool:
        """Whether the disk's changed blocks are tracked."""
        return any(entry.tracking is not None and not entry.disk.snapshot_of for entry in self.entries)

    def find(self, disk_id: str) -> LayoutEntry | None:
        """Return the entry of a disk or snapshot, or None."""
        return next((entry for entry in self.entries if entry.disk.disk_id == disk_id), None)

    def get(self, disk_id: str) -> LayoutEntry:
        """Return the entry of a disk or snapshot. Raises Gone."""
        entry = self.find(disk_id)
        if entry is None:
            raise Gone(f"storage ring has no disk {disk_id}")
        return entry

    def as_seen(self, seen: Disk) -> LayoutEntry:
        """Return a disk's entry if the disk is still as the caller has seen it. Raises TryAgain if not, and Gone."""
        entry = self.get(seen.disk_id)
        if entry.disk != seen:
            raise TryAgain(f"another host has just changed disk {seen.name}")
        return entry

    def chain(self, layer: int) -> tuple[int, ...]:
        """Return a layer and those below it, down to its root."""
        parents = dict(self.layers)
        chain = [layer]
        while parents[chain[-1]]:
            chain.append(parents[chain[-1]])
        return tuple(chain)

    def is_leaf(self, layer: int) -> bool:
        """Whether no other layer reads through it."""
        return all(parent != layer for _, parent in self.layers)

    def key_number(self, layer: int) -> int:
        """Return the `first_layer` of a layer's key, or 0 if it is plain. A newer key has a higher number."""
        return max((each.first_layer for each in self.keys if each.first_layer <= layer), default=0)

    @property
    def has_plain_layers(self) -> bool:
        """Whether any layer has no key."""
        return any(not self.key_number(layer) for layer, _ in self.layers)

    @property
    def unconverted_count(self) -> int:
        """How many layers lack the newest key."""
        newest = self.key_number(self.last_layer + 1)
        return sum(self.key_number(layer) != newest for layer, _ in self.layers)

    def merges_upwards(self, upper: int, lower: int) -> bool:
        """Tell whether a merge copies the lower layer into the upper one, because that has the newer key."""
        return self.key_number(upper) > self.key_number(lower)

    def merges(self) -> list[tuple[int, int]]:
        """Return the upper and lower layer of each possible merge.

        Those that go downwards come first, because they free space. Among them the oldest does, so that data moves once.
        """
        named = {entry.layer for entry in self.entries}
        if self.lazy is not None:
            named.add(self.lazy.layer)
        parents = [parent for _, parent in self.layers]

        def may_take_its_child(layer: int) -> bool:
            """Tell whether a layer is no disk's or snapshot's own, and has exactly one child."""
            return layer != 0 and layer not in named and parents.count(layer) == 1

        pairs = [(upper, lower) for upper, lower in self.layers if may_take_its_child(lower)]
        return sorted(pairs, key=lambda pair: self.merges_upwards(*pair))

    def downward_merges(self) -> list[tuple[int, int]]:
        """Return the possible merges that go downwards. Each stands for a deleted snapshot."""
        return [pair for pair in self.merges() if not self.merges_upwards(*pair)]

    def with_entry(self, entry: LayoutEntry) -> Layout:
        """Return the layout with this entry in place of any with the same disk id. The disk's copies are not stored."""
        others = [each for each in self.entries if each.disk.disk_id != entry.disk.disk_id]
        disk = replace(entry.disk, copies=(), replication=None)
        return replace(self, entries=(*others, replace(entry, disk=disk)))

    def without(self, disk_id: str) -> Layout:
        """Return the layout without a disk or snapshot. Its layer stays until `pruned`."""
        return replace(self, entries=tuple(each for each in self.entries if each.disk.disk_id != disk_id))

    def with_top(self, disk: Disk, parent: int, tracking: Tracking | None = None) -> Layout:
        """Return the layout in which the disk is a new, empty layer above `parent`. With `parent` 0 it is a root."""
        return self._with_layer(parent).with_entry(LayoutEntry(disk, self.last_layer + 1, tracking))

    def with_origin(self, disk: Disk, origin: Origin) -> Layout:
        """Return the layout in which the disk is a new, empty layer above a lazy one with that origin."""
        lazy = LazyLayer(self.last_layer + 1, origin)
        return replace(self._with_layer(0), lazy=lazy).with_top(disk, lazy.layer)

    def with_origin_given_up(self) -> Layout:
        """Return the layout whose lazy layer, if any, gets zeros from now on. Earlier backups may have the real data."""
        if self.lazy is None or self.lazy.is_given_up:
            return self
        return replace(self.with_written(None), lazy=replace(self.lazy, is_given_up=True))

    def with_spare(self) -> Layout:
        """Return the layout with a new, empty `spare` layer in place of any other."""
        return replace(self._with_layer(0), spare=self.last_layer + 1)

    def _with_layer(self, parent: int) -> Layout:
        """Return the layout with a new layer above `parent`, which gets the next number."""
        layer = self.last_layer + 1
        return replace(self, layers=(*self.layers, (layer, parent)), last_layer=layer)

    def with_snapshot(self, entry: LayoutEntry, snapshot: Disk, *, in_slices: bool = False) -> Layout:
        """Return the layout in which the disk's top layer is the snapshot, and the disk a new layer above it.

        The disk's tracking must cover all writes so far. Raises Refused if the disk has too many snapshots, and
        TryAgain if too many wait for their merge.

        With `in_slices`, a backup's later changes are noted in slices, which earlier releases would take for blocks.
        """
        if len(self.entries) > SNAPSHOTS_MAX:
            raise Refused(f"disk {entry.disk.name} has {SNAPSHOTS_MAX} snapshots, which is the limit; delete some")
        if len(self.downward_merges()) >= SNAPSHOTS_MAX:
            raise TryAgain(f"disk {entry.disk.name} has {SNAPSHOTS_MAX} deleted snapshots that are still being merged")
        is_backup = snapshot.disk_id.startswith(BACKUP_DISK)
        kept = entry.tracking if is_backup else entry.tracking and entry.tracking.in_blocks()  # there may be a hundred
        frozen = LayoutEntry(replace(snapshot, size_bytes=entry.disk.size_bytes), entry.layer, kept)
        tracking = entry.tracking and entry.tracking.with_mark(snapshot.disk_id, in_slices=in_slices and is_backup)
        return self.with_entry(frozen).with_top(entry.disk, entry.layer, tracking)

    def with_key(self, key: WrappedKey) -> Layout:
        """Return the layout with a new key, and an empty layer with that key directly above each existing one.

        The new layer takes over the old one's names and children, so merges then convert the data. A spare is dropped.
        """
        old = replace(self, spare=0).pruned()
        first_layer = self.last_layer + 1
        covers = {layer: cover for cover, (layer, _) in enumerate(old.layers, first_layer)}
        covered = [(layer, covers.get(parent, 0)) for layer, parent in old.layers]
        covering = [(cover, layer) for layer, cover in covers.items()]
        return replace(
            old,
            entries=tuple(replace(entry, layer=covers[entry.layer]) for entry in old.entries),
            layers=(*covered, *covering),
            last_layer=self.last_layer + len(covers),
            keys=(*old.keys, LayerKey(first_layer, key)),
        )

    def with_written(self, blocks: list[int] | None) -> Layout:
        """Return the layout with these blocks added to the disk's tracking. None means that unknown blocks were written."""

        def updated(entry: LayoutEntry) -> LayoutEntry:
            if entry.tracking is None or entry.disk.snapshot_of:
                return entry
            tracking = entry.tracking.without_bitmap() if blocks is None else entry.tracking.with_written(blocks)
            return replace(entry, tracking=tracking)

        return replace(self, entries=tuple(map(updated, self.entries)))

    def with_slices(self, bits: int, slice_bytes: int) -> Layout:
        """Return the layout with the slices of these bits added to the disk's tracking, up to the disk's end."""

        def updated(entry: LayoutEntry) -> LayoutEntry:
            if entry.tracking is None or entry.disk.snapshot_of or not bits:
                return entry
            count = min(-(-entry.disk.size_bytes // slice_bytes), bits.bit_length())
            return replace(entry, tracking=entry.tracking.with_slices(bits & (1 << count) - 1))

        return replace(self, entries=tuple(map(updated, self.entries)))

    def merged(self, upper: int, lower: int) -> Layout:
        """Return the layout after a merge: the lower layer has all that the upper one had, and takes its place."""
        entries = (replace(entry, layer=lower) if entry.layer == upper else entry for entry in self.entries)
        layers = ((layer, lower if parent == upper else parent) for layer, parent in self.layers if layer != upper)
        return replace(self, entries=tuple(entries), layers=tuple(layers))

    def merged_upwards(self, upper: int, lower: int) -> Layout:
        """Return the layout after a merge upwards: the upper layer has all that it read from the lower one."""
        parents = dict(self.layers)
        parents[upper] = parents.pop(lower)
        return replace(self, layers=tuple(parents.items()))

    def pruned(self) -> Layout:
        """Return the layout without the layers that nothing reads, and the old keys that no layer has. The spare stays."""
        needed = {self.spare}
        for entry in self.entries:
            needed.update(self.chain(entry.layer))
        layers = tuple((layer, parent) for layer, parent in self.layers if layer in needed)
        used_keys = set(map(self.key_number, (*needed, self.last_layer + 1)))
        keys = tuple(each for each in self.keys if each.first_layer in used_keys)
        lazy = self.lazy if self.lazy is not None and self.lazy.layer in needed else None
        return replace(self, layers=layers, keys=keys, lazy=lazy)
