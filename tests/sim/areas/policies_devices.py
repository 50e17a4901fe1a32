"""What the devices must hold in the area `policies`, seen past all proxies.

Reads notice a lost fragment only if too many are gone, and only before the next overwrite. So the devices are watched:

- When a record reaches its first device, the fragments of its body survive the loss of any one zone.
- A record that a majority has not replaced can still be served. Its body keeps K fragments, and loses none at all unless
  a disk has destroyed something.
- An entry either names a body or holds the bytes.
- After healing each body has exactly its fragments on its home devices, and there are no others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, TypeAlias
from unittest.mock import patch

from proxy.store.entry import object_info
from proxy.store.policies.body import Body, unpack_body
from proxy.store.replicas.locking import version_of
from ring.layouts import Groups
from storage_node.device.writes.decide import Decider
from storage_node.device.writes.retention import without_lock
from storage_node.fragments import BODY_ID_BYTES, is_fragment
from storage_node.wire.operations import FoundEntries, ListedEntry, ListEntries, ObjectEntry, Space, Status, Written
from tests.sim.cluster import SimCluster
from tests.sim.faults import DESTRUCTIVE
from tests.sim.world import SMALL_BYTES_MAX, Unsettled, Violation, current

Copies: TypeAlias = set[tuple[int, int]]
"""The copies of one body's fragments, each as its machine's number and its index."""


class Devices:
    """The records and fragments of a simulated cluster."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._stored: dict[bytes, Copies] = defaultdict(set)
        """By body: every copy that a device has ever taken."""
        self._takers: dict[tuple[bytes, int], set[int]] = defaultdict(set)
        """By key and timestamp: the machines that have ever taken this write."""
        self._found: dict[bytes, set[int]] = defaultdict(set)

    def watching(self) -> AbstractContextManager[object]:
        """Note each write that a device takes."""
        put = Decider._put

        def noted(decider: Decider, operation: Any, *arguments: Any) -> Written:
            answer, process = put(decider, operation, *arguments), current.get()
            if answer.status == Status.APPLIED and process is not None:
                self._note(process.machine.number, operation)
            return answer

        return patch.object(Decider, "_put", noted)

    def _note(self, machine: int, operation: Any) -> None:
        if is_fragment(operation.key):
            self._stored[operation.hash[:BODY_ID_BYTES]].add((machine, operation.hash[-1]))
            return
        self._takers[operation.key, operation.timestamp].add(machine)
        body = _body_of(operation.meta)
        if body is not None and not self._survives_a_zone(self._stored[body.id], body.layout.data_count):
            copies = sorted(self._stored[body.id])
            self._world.fail(Violation(f"{operation.key!r} names a body of {body.layout} that has only {copies}"))

    def _survives_a_zone(self, copies: Copies, needed_count: int) -> bool:
        zones = self._cluster.shape.zones
        left = ({index for machine, index in copies if machine % zones != zone} for zone in range(zones))
        return min(map(len, left)) >= needed_count

    def check_acknowledged(self, key: bytes, timestamp: int) -> None:
        """Raises Violation unless two zones have taken this write, where the ring puts its replicas into three."""
        ring, takers = self._cluster.ring, self._takers[key, timestamp]
        zones = {device.zone for device in ring.primaries(ring.partition(ring.hash_key(key)))}
        is_spread = len(zones) == 3 and not self._cluster.shape.moves
        if is_spread and not self._survives_a_zone({(machine, 0) for machine in takers}, 1):
            raise Violation(f"{key!r} of {timestamp} is acknowledged, and only on {sorted(takers)}")

    def check_nothing_is_lost(self) -> None:
        """Raises Violation if a record that can still be served lacks its bytes."""
        down = {machine.number for machine in self._cluster.machines if machine.device is None}
        destroyed = any(self._world.counts[f"fault: {kind}"] for kind in DESTRUCTIVE)
        fragments = self._fragments()
        for key, entries in self._records().items():
            for entry in _servable(entries, len(down)):
                body, info = _body_of(entry.meta), object_info(entry)
                if entry.size_bytes if body else (info.size_bytes and not entry.size_bytes):
                    raise Violation(f"{key!r} of {entry.timestamp} holds {entry.size_bytes} bytes and names {body}")
                if body is None:
                    continue
                stored = self._stored[body.id]
                left = fragments[body.id] | {copy for copy in stored if copy[0] in down}
                needed_count = body.layout.data_count if destroyed else len(self._durable(body, fragments))
                if len(_indexes(left)) < max(needed_count, body.layout.data_count):
                    raise Violation(f"{key!r} of {entry.timestamp} names {body.id.hex()}; only {sorted(left)} are left")

    def _durable(self, body: Body, fragments: Mapping[bytes, Copies]) -> set[int]:
        """The indexes that an inspection has ever found. A device that took one may have died before its sync."""
        self._found[body.id] |= _indexes(fragments[body.id])
        return self._found[body.id]

    def check_placement(self) -> None:
        """Raises Unsettled unless each large object has its policy's fragments, at home, and there are no others."""
        groups, fragments = Groups.of(self._cluster.ring), self._fragments()
        for key, entries in self._records().items():
            entry = max(entries.values(), key=version_of)
            if entry.deleted or entry.manifest:
                continue
            info = object_info(entry)
            policy, body = info.storage.policy, info.storage.body
            wanted = policy.layout if policy is not None and info.size_bytes > SMALL_BYTES_MAX else None
            if (body and body.layout) != wanted:
                raise Unsettled(f"{key!r} is stored as {body and body.layout}, not as {wanted}")
            if body is not None:
                copies = sorted(fragments.pop(body.id, ()))
                home = sorted(device.id for device in groups.home(body.group))
                if [machine for machine, _ in copies] != home or len(_indexes(copies)) != body.layout.width:
                    raise Unsettled(f"{key!r} has the fragments {copies} of {body.id.hex()}; its home is {home}")
        for body_id, copies in fragments.items():
            raise Unsettled(f"nothing needs the fragments {sorted(copies)} of {body_id.hex()}")

    def check_no_fragment_is_left(self) -> None:
        """Raises Unsettled."""
        for body_id, copies in self._fragments().items():
            raise Unsettled(f"everything is deleted, but not the fragments {sorted(copies)} of {body_id.hex()}")

    def _records(self) -> dict[bytes, dict[int, ObjectEntry]]:
        held: dict[bytes, dict[int, ObjectEntry]] = defaultdict(dict)
        for machine, listed in self._listed(Space.OBJECT):
            assert isinstance(listed.entry, ObjectEntry)
            held[listed.key][machine] = listed.entry
        return held

    def _fragments(self) -> dict[bytes, Copies]:
        held: dict[bytes, Copies] = defaultdict(set)
        for machine, listed in self._listed(Space.FRAGMENT):
            held[listed.hash[:BODY_ID_BYTES]].add((machine, listed.hash[-1]))
        return held

    def _listed(self, space: Space) -> Iterator[tuple[int, ListedEntry]]:
        """The entries of all devices that run."""
        for machine in self._cluster.machines:
            if machine.device is not None:
                found = machine.device.read(ListEntries(space, bytes(16), None, 10_000))
                assert isinstance(found, FoundEntries)
                assert not found.truncated
                yield from ((machine.number, listed) for listed in found.entries)


def _servable(entries: Mapping[int, ObjectEntry], down_count: int) -> Iterator[ObjectEntry]:
    """The entries with bytes that fewer than two devices have replaced. A device that is down may have."""
    for entry in dict.fromkeys(entries.values()):
        later_count = sum(version_of(other) > version_of(entry) for other in entries.values())
        if not entry.deleted and not entry.manifest and later_count + down_count < 2:
            yield entry


def _body_of(meta: bytes) -> Body | None:
    return unpack_body(without_lock(meta))


def _indexes(copies: Collection[tuple[int, int]]) -> set[int]:
    return {index for _, index in copies}
