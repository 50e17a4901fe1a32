"""What must hold in the area `uploads`: what clients may read, and what the devices must keep.

Reads notice a lost part only if they come before the next overwrite. So the devices are also inspected directly: a manifest
that a majority has not replaced can still be served, and none of its parts may have a tombstone.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from proxy.store.entry import unpack_manifest
from proxy.store.names import ObjectName, split_object_key
from proxy.store.upload_names import parts_container, uploads_container
from storage_node.wire.operations import FoundEntries, GetObject, ListEntries, ObjectEntry, Space
from tests.sim.cluster import SimCluster
from tests.sim.world import Unsettled, Violation


@dataclass
class Write:
    """One request that writes a key, or deletes it (`value` None)."""

    value: bytes | None
    began_s: float
    acknowledged_s: float = inf
    """Never, for one that failed or was degraded: it may appear at any time."""


@dataclass
class History:
    """The writes of one key."""

    writes: list[Write] = field(default_factory=list)
    versions: dict[str, bytes] = field(default_factory=dict)
    """Acknowledged versions that no request may have deleted."""
    deleted: set[str] = field(default_factory=set)
    """Versions whose deletion was requested. A stalled completion may acknowledge one again afterwards."""

    def may_show(self, value: bytes | None, began_s: float) -> bool:
        """Whether a read that began then may return this: no acknowledged write has come after every write of it."""
        done = (write for write in self.writes if write.value is not None and write.acknowledged_s < began_s)
        newest_s = max((write.began_s for write in done), default=-inf)
        if value is None and newest_s == -inf:
            return True
        return any(write.value == value and write.acknowledged_s >= newest_s for write in self.writes)


class Devices:
    """Looks into the devices, past all proxies."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._parts: dict[tuple[bytes, int], list[bytes]] = {}
        """The keys of each manifest's parts, by its key and timestamp."""

    def check_no_part_is_lost(self) -> None:
        """Raises Violation if a manifest that can still be served names a deleted part."""
        held = self._entries()
        for key, timestamp, parts in self._manifests(held):
            for part in parts:
                if any(entry.deleted for entry in held.get(part, {}).values()):
                    raise Violation(f"{key!r} of {timestamp} can be served, and its part {part!r} is deleted")

    def check_no_part_is_left(self) -> None:
        """Raises Unsettled while there is an upload, or a part that no manifest names."""
        held = self._entries()
        named = {part for _, _, parts in self._manifests(held) for part in parts}
        for key, entries in held.items():
            of_uploads = split_object_key(key)[1].startswith((parts_container(b""), uploads_container(b"")))
            if of_uploads and key not in named and not all(entry.deleted for entry in entries.values()):
                raise Unsettled(f"nothing needs {key!r}")

    def _entries(self) -> dict[bytes, dict[int, ObjectEntry]]:
        """Each key's entry on each device that runs."""
        held: dict[bytes, dict[int, ObjectEntry]] = {}
        for machine in self._cluster.machines:
            if machine.device is not None:
                found = machine.device.read(ListEntries(Space.OBJECT, bytes(16), None, 10_000))
                assert isinstance(found, FoundEntries)
                assert not found.truncated
                for _, key, entry in found.entries:
                    assert isinstance(entry, ObjectEntry)
                    held.setdefault(key, {})[machine.number] = entry
        return held

    def _manifests(self, held: dict[bytes, dict[int, ObjectEntry]]) -> Iterator[tuple[bytes, int, list[bytes]]]:
        """Key, timestamp and parts of the manifests that a majority has not replaced. A device that is down may have."""
        ring, machines = self._cluster.ring, self._cluster.machines
        for key, entries in held.items():
            for number, entry in entries.items():
                if entry.deleted or not entry.manifest:
                    continue
                primaries = [device.id for device in ring.primaries(ring.partition(ring.hash_key(key)))]
                later = sum(
                    machines[one].device is None or (one in entries and entries[one].timestamp > entry.timestamp)
                    for one in primaries
                )
                if later <= len(primaries) // 2:
                    yield key, entry.timestamp, self._parts_of(number, key, entry.timestamp)

    def _parts_of(self, number: int, key: bytes, timestamp: int) -> list[bytes]:
        if (key, timestamp) not in self._parts:
            found = self._cluster.machines[number].device.read(GetObject(self._cluster.ring.hash_key(key), key, True))
            segments = unpack_manifest(found.data).segments
            self._parts[key, timestamp] = [ObjectName(one.account, one.container, one.name).key for one in segments]
        return self._parts[key, timestamp]
