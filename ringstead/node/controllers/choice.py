"""Which nodes run a controller, and whether failover is automatic. Pure.

Problem: controllers must follow nodes that join, leave and are replaced, without anybody editing three files.

Idea: one stored record has the operator's policy and an entry for each node. Every agent makes the same choice from it, and
changes only its own entry. Release 0.3 never reads this record, and its nodes have no entry, so they are never chosen.

Rejected: `--controller` in the printed join commands (it misses hosts that come later, and nodes that leave).

Invariant: the choice only starts and stops processes. The database's lease alone decides which controller is active.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Final

import msgpack

from ring.ring import Ring
from ringstead.errors import RingsteadError
from ringstead.node.record import Member

VERSION: Final = 1
CONTROLLER_COUNT: Final = 3
AUTOMATIC: Final = "automatic"
AUTOMATIC_LEASE_S: Final = 12.0
"""Short enough for the APIs to answer again within 30 s of a crash."""
MANUAL: Final = "manual"
WITH_HOSTS: Final = "with-hosts"
"""The policy of a new cluster: as `automatic` from its first host on, but `failover` in a node.toml still counts."""


@dataclass(frozen=True)
class ControllerEntry:
    """What a node says about its controller."""

    runs: bool = False
    pinned: bool = False
    """Its node.toml has `run_controller`."""
    willing: bool = True
    """Its node.toml has `standby_controller`."""
    obstacle: str = ""
    """Why no standby could continue this node's controller, as in "uses PostgreSQL"."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """Digests of the settings that all controllers should share, by name."""


@dataclass(frozen=True)
class Controllers:
    """The stored record. Without a `policy`, only each node.toml decides."""

    policy: str = ""
    entries: Mapping[int, ControllerEntry] = field(default_factory=dict)
    """By node number."""

    def with_entry(self, number: int, entry: ControllerEntry) -> Controllers:
        return replace(self, entries={**self.entries, number: entry})

    def running(self, members: Sequence[Member]) -> list[Member]:
        """The members that have a controller, whether they are up or not."""
        return [member for member, entry in self._of(members).items() if entry.runs]

    def obstacle(self, members: Sequence[Member]) -> str:
        """Why the cluster can't have standbys; empty if it can."""
        found = ((member, entry) for member, entry in self._of(members).items() if entry.pinned and entry.obstacle)
        return next((f"the controller of {member.name} {entry.obstacle}" for member, entry in found), "")

    def is_managed(self, members: Sequence[Member], *, has_hosts: bool) -> bool:
        """Whether the policy applies. `has_hosts` must stay true when the last host goes: a standby may be active."""
        applies = has_hosts if self.policy == WITH_HOSTS else bool(self.policy)
        return applies and not self.obstacle(members)

    def chosen(self, members: Sequence[Member]) -> list[Member]:
        """The pinned nodes, and others up to three: first in new zones, then those that have a controller already."""
        entries = self._of(members)
        chosen = [member for member, entry in entries.items() if entry.pinned]
        free = [member for member, entry in entries.items() if entry.willing and not (entry.pinned or entry.obstacle)]
        while free and len(chosen) < CONTROLLER_COUNT:
            zones = Counter(member.place.zone_name for member in chosen)
            *_, best = min((zones[one.place.zone_name], not entries[one].runs, one.number, one) for one in free)
            free.remove(best)
            chosen.append(best)
        return chosen

    def failover(self, ring: Ring, configured: str) -> str:
        """The mode under the policy, for a node whose node.toml has `configured`, or nothing."""
        if configured and self.policy in (WITH_HOSTS, configured):
            return configured
        return AUTOMATIC if self.policy != MANUAL and survives_a_node(ring) else MANUAL

    def differing_settings(self, members: Sequence[Member]) -> list[str]:
        """The names of the settings that a failover would change."""
        tables = [self.entries[member.number].settings for member in self.running(members)]
        return sorted({name for one in tables for other in tables for name in one if one[name] != other.get(name)})

    def _of(self, members: Sequence[Member]) -> dict[Member, ControllerEntry]:
        return {member: self.entries[member.number] for member in members if member.number in self.entries}

    def dumps(self) -> bytes:
        entries = [(number, asdict(entry)) for number, entry in sorted(self.entries.items())]
        return bytes(msgpack.packb({"version": VERSION, "policy": self.policy, "entries": entries}))

    @classmethod
    def loads(cls, data: bytes | None) -> Controllers:
        """The reverse of `dumps`. A cluster of an earlier release has no record."""
        if data is None:
            return cls()
        plain = msgpack.unpackb(data)
        if plain["version"] != VERSION:
            raise RingsteadError("the list of controllers was written by a newer version; upgrade this node")
        return cls(plain["policy"], {number: ControllerEntry(**entry) for number, entry in plain["entries"]})


def survives_a_node(ring: Ring) -> bool:
    """Whether the store has enough nodes for automatic failover. With fewer, losing any would stop the controller.

    Pass the oldest ring in force: new disks count only once they are filled.
    """
    return ring.replica_count >= 3 and len({disk.node for disk in ring.disks if disk.weight > 0}) >= 3
