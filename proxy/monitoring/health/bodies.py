"""What a census of fragments means for clients, with the devices in given states. Pure.

Problem: the ring says where fragments belong, not where they are. A device that was wiped, or that missed uploads, answers
like any other.

Idea: census.py reduces all bodies to the distinct sets of devices that hold them. There are few such sets, so every "what
if" is a count over them: `status`, `may-stop`, `zone lose` and ring changes ask the same functions.

Invariant: a fragment counts as redundancy only on a device that has listed it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.monitoring.health.capacity import Room, layout_room
from proxy.store.policies.durability import is_safe
from proxy.store.policies.policy import StoragePolicy
from ring.layouts import Groups, Layout
from ring.ring import Ring


class Spread(NamedTuple):
    """The ids of the devices that hold the fragments of some bodies."""

    layout: Layout
    holders: frozenset[int]
    """Each has listed a different fragment."""
    away: frozenset[int] = frozenset()
    """They should have one too, and did not answer."""

    def readable_on(self, devices: Collection[int]) -> bool:
        """Whether these devices have K fragments, if those that were away still have theirs."""
        return len((self.holders | self.away).intersection(devices)) >= self.layout.data_count

    @property
    def lost(self) -> bool:
        """Whether too few fragments are left, even when all devices are back."""
        return len(self.holders | self.away) < self.layout.data_count


class Held(NamedTuple):
    """Fragments on a device. Estimated from a sample, if there are many."""

    fragment_count: int = 0
    size_bytes: int = 0


class BodyCounts(NamedTuple):
    """What rebuilders, converters and auditors have counted in their last rounds. Each node counts other bodies."""

    degraded: int = 0
    """Bodies that lack a fragment. This includes the next two."""
    critical: int = 0
    """Those with exactly K fragments."""
    unreadable: int = 0
    """Those with fewer."""
    misplaced: int = 0
    """Fragments to move."""
    unconverted: int = 0
    """Objects that wait for their conversion."""
    lost_bodies: int = 0
    """Records that name a body with fewer than K fragments, or with none. Some of them may be `unreadable` too."""

    @classmethod
    def of_daemons(cls, daemons: Mapping[str, Any]) -> BodyCounts:
        """The counts of one node, from what its daemons' process answers to `status`."""
        names = ("rebuilder", "converter", "auditor")
        rebuilder, converter, auditor = (daemons.get(name, {}).get("statistics", {}) for name in names)
        return cls.total([{**rebuilder, "unconverted": converter.get("backlog", 0)}, auditor])

    @classmethod
    def total(cls, nodes: Collection[Mapping[str, Any]]) -> BodyCounts:
        """The sum of several nodes' counts, given by name."""
        return cls(*(sum(int(node.get(name, 0)) for node in nodes) for name in cls._fields))

    @property
    def text(self) -> str:
        """The counts that are not zero."""
        parts = (
            (self.degraded, "body lacks a fragment", "bodies lack a fragment"),
            (self.critical, "has none to spare", "have none to spare"),
            (self.unreadable, "can't be read", "can't be read"),
            (self.misplaced, "fragment has to move", "fragments have to move"),
            (self.unconverted, "object waits for conversion", "objects wait for conversion"),
            (self.lost_bodies, "object has lost its body", "objects have lost their bodies"),
        )
        return ", ".join(f"{count:,} {one if count == 1 else several}" for count, one, several in parts if count)


@dataclass(frozen=True, slots=True)
class Census:
    """The fragments of a cluster at one moment."""

    spreads: frozenset[Spread] = frozenset()
    policies: tuple[StoragePolicy, ...] = ()
    """Those that are offered, whether or not they hold anything."""
    held: Mapping[tuple[int, Layout], Held] = field(default_factory=dict)
    """By device id and layout. Empty unless it was asked for."""
    finished: bool = True
    """False: it was broken off, and bodies may be worse off than it says."""
    counts: BodyCounts = field(default_factory=BodyCounts)
    """Filled in by whoever has asked the daemons. They see every body, but later."""
    lacks_sizes: bool = False
    """It was broken off while it filled in `held`. The spreads are not affected."""

    @property
    def measured(self) -> bool:
        """Whether plans can rely on the sizes that were asked for."""
        return self.finished and not self.lacks_sizes

    @property
    def layouts(self) -> list[Layout]:
        """The layouts that hold data, and those of the policies."""
        return sorted({*(one.layout for one in self.spreads), *(one.layout for one in self.policies)}, key=str)

    @property
    def fragment_bytes(self) -> dict[tuple[int, Layout], float]:
        """The sizes in `held`."""
        return {key: float(one.size_bytes) for key, one in self.held.items()}

    def held_by(self, device: int) -> Held:
        """What a device holds, over all layouts."""
        own = [held for (number, _), held in self.held.items() if number == device]
        return Held(sum(one.fragment_count for one in own), sum(one.size_bytes for one in own))

    def stored_bytes(self, layout: Layout) -> int:
        """What clients have stored in a layout, as far as devices answer."""
        size_bytes = sum(held.size_bytes for (_, of), held in self.held.items() if of == layout)
        return size_bytes * layout.data_count // layout.width

    def unreadable(self, states: Mapping[int, DeviceState], without: Collection[int] = ()) -> set[Spread]:
        """Bodies that can't be read until devices come back. Those not in `states`, or in `without`, are down."""
        reached = {number for number, state in states.items() if state.up or state.readable}.difference(without)
        return {one for one in self.spreads if not one.lost and not one.readable_on(reached)}

    def fewest(self, devices: Collection[int]) -> dict[Layout, int]:
        """Each layout's fewest fragments that a body is known to have on these devices. Lost bodies don't count."""
        found: dict[Layout, int] = {}
        for one in self.spreads:
            if not one.lost:
                found[one.layout] = min(found.get(one.layout, one.layout.width), len(one.holders.intersection(devices)))
        return found


NO_CENSUS: Final = Census()


@dataclass(frozen=True, slots=True)
class LayoutHealth:
    """How the objects of one layout are."""

    layout: Layout
    policies: tuple[str, ...]
    """The names of the policies that have it."""
    fragments: int | None
    """On devices that answer, of the body that has fewest; None if there is no body."""
    readable: bool
    """False while devices that are down keep some bodies from being read."""
    lost: bool
    """Some bodies have fewer than K fragments, and no device that is down has the rest."""
    diverted: bool
    """Too few devices take fragments, so new objects get the ring's replicas and are converted later."""
    room: Room | None
    """What can still be stored, if all new data had this layout."""
    doubted: bool = False
    """The auditor has found lost bodies. They may be of this layout, with no fragment left for the census to find."""
    compared: bool = True
    """False: the census is unfinished, so it proves no body to be complete or absent."""
    counted_degraded: bool = False
    """A rebuilder has counted bodies that lack a fragment. They may be of this layout, and missed by the census."""

    @property
    def degraded(self) -> bool:
        """Whether a body lacks a fragment."""
        return self.fragments is not None and self.fragments < self.layout.width

    @property
    def spare(self) -> int | None:
        """How many more fragments every body can lose; negative if some have too few."""
        return None if self.fragments is None else self.fragments - self.layout.data_count

    @property
    def title(self) -> str:
        """A title such as `archive (4+2)`."""
        return f"{', '.join(self.policies)} ({self.layout})" if self.policies else str(self.layout)

    @property
    def text(self) -> str:
        """The state in a clause or two."""
        width, unit = self.layout.width, unit_of(self.layout)
        said = ["some objects are lost"] if self.lost else []
        if not self.readable:
            said.append(
                f"some objects can't be read: {self.fragments} of {width} {unit}, {self.layout.data_count} needed"
            )
        elif self.degraded:
            spare = ", none to spare" if self.spare == 0 else ""
            said.append(f"some objects have {self.fragments} of {width} {unit}{spare}")
        elif not self.compared:
            said.append(f"its {unit} could not be compared in time")
        elif self.counted_degraded and self.fragments is not None and not self.lost:
            said.append(f"no missing {unit} were found in a sample")
        elif self.doubted and not self.lost:
            said.append(
                "no bodies are left" if self.fragments is None else f"the bodies that are left have all their {unit}"
            )
        elif not self.lost:
            said.append("no large objects" if self.fragments is None else f"every object has all its {unit}")
        if self.diverted:
            said.append("new large objects are stored replicated")
        return "; ".join(said)

    def as_json(self) -> dict[str, object]:
        return {
            "layout": str(self.layout),
            "policies": list(self.policies),
            "fragments": self.fragments,
            "fragments_needed": self.layout.data_count,
            "fragments_wanted": self.layout.width,
            "readable": self.readable,
            "lost": self.lost,
            "diverted": self.diverted,
            "room_bytes": self.room.size_bytes if self.room else None,
            "text": self.text,
        }


def unit_of(layout: Layout) -> str:
    """What people call its fragments."""
    return "copies" if layout.data_count == 1 else "fragments"


def layout_health(census: Census, ring: Ring, states: Mapping[int, DeviceState]) -> tuple[LayoutHealth, ...]:
    """The health of each layout. `ring` is the newest; a device that is not in `states` is down."""
    fewest = census.fewest({number for number, state in states.items() if state.up})
    unreadable = {one.layout for one in census.unreadable(states)}
    lost = {one.layout for one in census.spreads if one.lost}
    taking = Groups((disk for disk in ring.disks if states.get(disk.id, DOWN).takes_data), ring.seed)
    found = []
    for layout in census.layouts:
        policies = [policy for policy in census.policies if policy.layout == layout]
        found.append(
            LayoutHealth(
                layout,
                tuple(policy.name for policy in policies),
                fewest.get(layout),
                layout not in unreadable,
                layout in lost,
                not all(is_safe(policy, taking.home(layout.groups[0])) for policy in policies),
                layout_room(ring, states, layout),
                census.counts.lost_bodies > 0,
                census.finished,
                census.counts.degraded > 0,
            )
        )
    return tuple(found)
