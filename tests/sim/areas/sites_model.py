"""What clients did at a site, and what its devices hold.

The devices are read directly, so a copy that is deleted and later restored does not go unnoticed. Every body is unique:
its ETag names a write at both sites. A delete marker is named by its id.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from proxy.store.bucket_settings.object_lock import COMPLIANCE, LEGAL_HOLD, ON, retention_of
from proxy.store.entry import object_info
from proxy.store.model import TAGGING, ObjectInfo
from proxy.store.names import ObjectName, split_object_key
from proxy.store.replica_marks import data_provenance
from proxy.store.version_names import own_name, version_id
from storage_node.wire.operations import FoundEntries, ListEntries, ObjectEntry, Space
from tests.sim.cluster import SimCluster
from tests.sim.web import Credentials
from tests.sim.world import Violation


@dataclass
class Act:
    """One request of a client."""

    kind: str
    """put, delete, destroy (by id), tag, lock or unlock."""
    key: str
    name: str = ""
    """The write that it made or aimed at, if that is known."""
    version: str = ""
    body: bytes = b""
    tags: str = ""
    began_s: float = 0.0
    acknowledged_s: float = inf
    degraded: bool = False

    @property
    def acknowledged(self) -> bool:
        """Whether it was answered with success."""
        return self.acknowledged_s < inf


class Held(NamedTuple):
    """A version or a delete marker on a site's devices."""

    key: str
    info: ObjectInfo

    def __repr__(self) -> str:
        return f"{self.key} {self.info.version} ({'marker' if self.info.delete_marker else self.info.etag[:6]})"

    @property
    def name(self) -> str:
        """Of its write."""
        return self.info.version if self.info.delete_marker else self.info.etag

    @property
    def written(self) -> int:
        """What orders the versions of a key."""
        return data_provenance(self.info).timestamp

    @property
    def tags(self) -> str:
        """As in the header."""
        return self.info.metadata.get(TAGGING, "")

    def is_locked_like(self, other: Held) -> bool:
        """Whether its locks are at least as strong. No retention ends within a run."""
        return all(ours >= theirs for ours, theirs in zip(self.locks, other.locks, strict=True))

    @property
    def locks(self) -> tuple[bool, int, bool]:
        """The legal hold, the end of the retention, and whether that is in compliance mode."""
        held, retention = self.info.metadata.get(LEGAL_HOLD) == ON, retention_of(self.info.metadata)
        return (held, retention.until_us, retention.mode == COMPLIANCE) if retention else (held, 0, False)


@dataclass
class Site:
    """A bucket in a project of its own."""

    bucket: str
    account: str
    credentials: Credentials
    acts: list[Act] = field(default_factory=list)
    live: list[Held] = field(default_factory=list)
    """At the last poll, the oldest first."""
    seen: dict[str, Held] = field(default_factory=dict)
    """Every write that any device has had."""
    deleted: dict[str, Held] = field(default_factory=dict)
    recorded: set[tuple[str, str]] = field(default_factory=set)
    """The id and ETag of each copy that its ledger has taken."""
    _settled: dict[bytes, Held] = field(default_factory=dict)
    """What a majority last had under each stored name."""

    def did(self, kind: str, held: Held) -> list[Act]:
        """The requests of that kind that may have met this write."""
        return [act for act in self.acts if (act.kind, act.key) == (kind, held.key) and act.name in ("", held.name)]

    def versions(self, key: str) -> list[Held]:
        """The oldest first."""
        return [held for held in self.live if held.key == key]

    def poll(self, entries: dict[bytes, Counter[ObjectEntry]]) -> None:
        """Note what the devices hold. Raises Violation if a lock has weakened that no client here has touched."""
        self.live = []
        for stored, counts in entries.items():
            name = ObjectName(*split_object_key(stored))
            if own_name(name)[:2] != (self.account, self.bucket.encode()):
                continue
            entry = max(counts, key=lambda one: (one.timestamp, one.deleted, one.meta_timestamp))
            before = self._settled.get(stored)
            if before is not None and entry[:2] < (before.info.timestamp, before.info.meta_timestamp):
                self.live.append(before)  # its devices are down
                continue
            held = None
            if not entry.deleted:
                held = Held(own_name(name).name.decode(), object_info(entry, version_id=version_id(name)))
                self.live.append(held)
                self.seen[held.name] = held
                if counts[entry] > 1:
                    self._settled[stored] = held
            elif before is not None:
                self.deleted[before.name] = before
            if before is None or not any(before.locks) or self.did("unlock", before):
                continue
            if held is None or not held.is_locked_like(before):
                raise Violation(f"{self.bucket}: {before} had the locks {before.locks}, now {held and held.locks}")
        self.live.sort(key=lambda held: held.written)


def inspect_devices(cluster: SimCluster, sites: list[Site]) -> bool:
    """Bring the sites up to date; whether every device could be read."""
    entries: dict[bytes, Counter[ObjectEntry]] = {}
    read_count = 0
    for machine in cluster.machines:
        if machine.readable_device is None:
            continue
        found = machine.readable_device.read(ListEntries(Space.OBJECT, bytes(16), None, 1000))
        assert isinstance(found, FoundEntries)
        read_count += 1
        for listed in found.entries:
            assert isinstance(listed.entry, ObjectEntry)
            entries.setdefault(listed.key, Counter())[listed.entry] += 1
    for site in sites:
        site.poll(entries)
    return read_count == len(cluster.machines)
