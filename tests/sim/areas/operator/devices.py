"""What the mounted devices hold at one instant, seen past all proxies."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

from proxy.store.entry import object_info, unpack_manifest
from proxy.store.model import ObjectInfo
from proxy.store.names import ObjectName, split_object_key
from proxy.store.policies.body import Body, unpack_body
from proxy.store.version_names import own_name, version_id
from storage_node.device.device import Device
from storage_node.device.writes.retention import without_lock
from storage_node.fragments import BODY_ID_BYTES
from storage_node.wire.operations import Found, FoundEntries, GetObject, ListedEntry, ListEntries, ObjectEntry, Space
from tests.sim.cluster import Machine, SimCluster


class Piece(NamedTuple):
    """One record of an object: its own, or that of a part."""

    key: bytes
    copies: int
    """Devices that have its newest write. 0 if that is a deletion."""
    body: Body | None = None
    fragments: int = 0
    """Of the body, with different indexes."""

    def __str__(self) -> str:
        coded = f" and {self.fragments} fragments of {self.body.layout}" if self.body else ""
        return f"{self.key!r} has {self.copies} copies{coded}"

    @property
    def lost(self) -> bool:
        """Whether its bytes can't be had from the devices."""
        return not self.copies or (self.body is not None and self.fragments < self.body.layout.data_count)

    @property
    def has_its_fragments(self) -> bool:
        """Whether its body, if it has one, is complete."""
        return self.body is None or self.fragments == self.body.layout.width

    @property
    def records_needed(self) -> int:
        """With so many copies its record survives as many lost devices as its body."""
        return 1 if self.body is None else self.body.layout.parity_count + 1

    def is_whole(self, replicas: int) -> bool:
        """Whether it has all its copies and fragments."""
        return self.copies >= replicas and self.has_its_fragments


class Holdings:
    """The records and fragments of the devices that are open."""

    def __init__(self, cluster: SimCluster, without: Collection[Machine] = ()) -> None:
        machines = [machine for machine in cluster.machines if machine not in without]
        devices = [machine.readable_device for machine in machines if machine.readable_device is not None]
        self.complete = len(devices) == len(machines)
        """Whether every device is open."""
        self._records: dict[bytes, list[tuple[Device, ListedEntry]]] = defaultdict(list)
        self._indexes: dict[bytes, set[int]] = defaultdict(set)
        for device in devices:
            for listed in _entries(device, Space.OBJECT):
                self._records[listed.key].append((device, listed))
            for listed in _entries(device, Space.FRAGMENT):
                self._indexes[listed.hash[:BODY_ID_BYTES]].add(listed.hash[-1])

    def pieces(self, key: bytes) -> list[Piece]:
        """A record, and those of its parts or segments."""
        holders = self._newest(key)
        if not holders:
            return [Piece(key, 0)]
        device, listed = holders[0]
        entry = _entry(listed)
        body = unpack_body(without_lock(entry.meta))
        pieces = [Piece(key, len(holders), body, len(self._indexes[body.id]) if body else 0)]
        if entry.manifest:
            found = device.read(GetObject(listed.hash, key, True))
            assert isinstance(found, Found)
            assert found.data is not None
            for segment in unpack_manifest(found.data).stored_segments:
                pieces += self.pieces(ObjectName(segment.account, segment.container, segment.name).key)
        return pieces

    def includes(self, other: Holdings) -> bool:
        """Whether every live record of `other`, and its body, can be had from these devices."""
        return not any(self.pieces(key)[0].lost for key in other._records if other._newest(key))

    def remains_of(self, piece: Piece) -> bool:
        """Whether a piece that was seen earlier still takes up room."""
        return bool(self._newest(piece.key) or (piece.body and self._indexes[piece.body.id]))

    def versions(self, account: str, bucket: str) -> dict[str, list[ObjectInfo]]:
        """By key, the oldest first. Delete markers are left out."""
        found: dict[str, list[ObjectInfo]] = defaultdict(list)
        for key in self._records:
            stored = ObjectName(*split_object_key(key))
            name = own_name(stored)
            if name[:2] == (account, bucket.encode()) and (holders := self._newest(key)):
                info = object_info(_entry(holders[0][1]), version_id=version_id(stored))
                found[name.name.decode()] += [info] * (not info.delete_marker)
        return {key: sorted(infos, key=lambda info: info.timestamp) for key, infos in found.items()}

    def _newest(self, key: bytes) -> list[tuple[Device, ListedEntry]]:
        """The copies of a record's newest write, those with the newest metadata first. None if it is deleted."""
        held = sorted(self._records.get(key, ()), key=lambda one: _entry(one[1])[:3], reverse=True)
        if not held or _entry(held[0][1]).deleted:
            return []
        return [one for one in held if _entry(one[1]).timestamp == _entry(held[0][1]).timestamp]


def _entries(device: Device, space: Space) -> Iterator[ListedEntry]:
    found = device.read(ListEntries(space, bytes(16), None, 10_000))
    assert isinstance(found, FoundEntries)
    assert not found.truncated
    yield from found.entries


def _entry(listed: ListedEntry) -> ObjectEntry:
    assert isinstance(listed.entry, ObjectEntry)
    return listed.entry
