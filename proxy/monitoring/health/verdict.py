"""One verdict on a cluster: are clients served, is the data safe, and what should the operator do? Pure.

Problem: a list of devices and daemons leaves the conclusion to the reader, and "5 of 6 up" can mean "nothing to worry about"
as well as "the next failure stops all writes".

Idea: `judge` works out what clients experience now (availability.py) and, where copies are missing, what they would
experience if one more zone stopped: those zones are named. Where requests fail it tries out what would end that (starting a
machine, releasing a device, making room) and names what does. `ringstead status`, /healthcheck and /metrics all show this
verdict.

Objects of storage policies are judged in the same way, from a census of their fragments (bodies.py).

Rejected: counting devices that are up (says nothing about which partitions they share); one word per daemon; a score.

Invariant: `level` is FAILING exactly if some request fails that would succeed with every device up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from enum import IntEnum
from itertools import combinations
from typing import Final

from proxy.monitoring.health.availability import DOWN, DeviceState, Service, Tables
from proxy.monitoring.health.bodies import NO_CENSUS, BodyCounts, Census, LayoutHealth, layout_health, unit_of
from proxy.monitoring.health.capacity import Room, room_of
from proxy.monitoring.health.names import Names, listed
from ring.lost import lost_devices
from ring.ring import Ring
from ring.topology import Device


class Level(IntEnum):
    """The severity of a problem."""

    WELL = 0
    """All data has all its copies, and every device takes writes."""
    ATTENTION = 1
    """Clients are served and no copy is known to be missing, but something waits for the operator or the replicator."""
    FEWER_COPIES = 2
    """Clients are served, and some data has fewer copies or fragments than it should."""
    FAILING = 3
    """Some requests fail."""


LOST_REMEDY: Final = "mount their former disks, or run `ringstead device accept-loss` if those are gone for good"
PAIRS_OF_MAX: Final = 8
"""With more machines down than this, not every pair is tried."""


@dataclass(frozen=True, slots=True)
class HealthVerdict:
    """What there is to say of a cluster."""

    level: Level
    text: str
    """What is so, in a sentence without its full stop."""
    remedy: str
    """What ends it, where requests fail; else empty."""
    detail: str
    """A second sentence, where there is more to say."""
    copies: int
    """The copies of the data that has fewest, on devices that answer."""
    wanted: int
    """How many that data should have."""
    room: Room | None
    """What can still be stored; None where no device tells."""
    readable: bool = True
    """All data can be read, even if writes fail."""
    layouts: tuple[LayoutHealth, ...] = ()
    """The objects of storage policies."""
    caveat: str = ""
    """Why one failing disk loses data even when no copy is missing. It does not raise the level: it may be intended."""
    lost_partitions: int = 0
    """Partitions that wait for their disks, or for the operator to accept their loss (ring/lost.py)."""
    lost_bodies: int = 0
    """Objects whose body the auditor has found to be gone."""
    advises_removal: bool = False
    """The detail says only to start what is down, or to take it out of the ring."""

    @property
    def lost(self) -> bool:
        """Whether objects are lost. That alone is not FAILING: load balancers would stop serving all others."""
        return self.lost_bodies > 0 or any(one.lost for one in self.layouts)

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}" if self.remedy else self.text


def judge(
    rings: Sequence[Ring],
    devices: Mapping[int, DeviceState],
    *,
    unsettled: int = 0,
    problem: str = "",
    census: Census = NO_CENSUS,
) -> HealthVerdict:
    """The verdict on a cluster with these rings in force (newest first) and its devices in these states.

    A device that is not in `devices` is down. `unsettled` counts partitions that the replicator knows to differ; `problem`
    says what keeps a node from following the ring, if anything does.
    """
    known = {
        device.id: device for ring in reversed(rings) for device in ring.devices if device and device.kind == "disk"
    }
    states = {number: devices.get(number, DOWN) for number in known}
    tables = Tables(rings)
    service = tables.service(states)
    kept = frozenset(device.id for device in rings[0].devices if device)
    layouts = layout_health(census, rings[0], states)
    case = _Case(Names(known.values()), known, kept, states, tables, service, census, layouts)
    fewest = int(service.copies.argmin()) if service.copies.size else 0
    copies, wanted = int(service.copies[fewest]), int(service.wanted[fewest])
    remedy = ""
    if service.lost:
        replacements = lost_devices(rings, [number for number, state in states.items() if state.replacement])
        level, text, remedy = Level.FAILING, case.lost(replacements), LOST_REMEDY
    elif any(service.failing) or not all(one.readable for one in layouts):
        level, text, remedy = Level.FAILING, case.failing(), case.remedy()
    elif lost := [one.title for one in layouts if one.lost]:
        level, text = Level.FEWER_COPIES, f"some objects of {listed(lost, 'and')} are lost: too few fragments are left"
    elif gone := census.counts.lost_bodies:
        what = "1 object is" if gone == 1 else f"{gone:,} objects are"
        level, text = Level.FEWER_COPIES, f"{what} lost: too few fragments are left, as the auditor has found"
    elif (service.copies < service.wanted).any() or any(one.degraded for one in layouts):
        level, text = Level.FEWER_COPIES, case.fewer(copies, wanted)
    elif census.counts.degraded:
        level, text = Level.FEWER_COPIES, f"{BodyCounts(*census.counts[:3]).text}, as of the rebuilder's last round"
    else:
        reason = case.reason(unsettled if len(rings) == 1 else 0, problem)
        level = Level.ATTENTION if reason else Level.WELL
        coded = " or all its fragments" if any(one.fragments is not None for one in layouts) else ""
        text = f"all data has {_copies(service)}{coded}" + (f", but {reason}" if reason else "")
    readable = not (service.silent or service.unsure or service.lost) and all(one.readable for one in layouts)
    room = room_of(rings[0], states)
    return HealthVerdict(
        level,
        text,
        remedy,
        case.detail(level),
        copies,
        wanted,
        room,
        readable,
        layouts,
        _caveat(service, rings[0], states),
        service.lost,
        census.counts.lost_bodies,
        advises_removal=level != Level.FAILING and bool(case.down_in_ring()),
    )


def _caveat(service: Service, ring: Ring, states: Mapping[int, DeviceState]) -> str:
    if service.wanted.min() == 1:
        return "with only one copy, a failing disk loses data"
    file_systems = {state.disk for state in states.values()}
    if len(file_systems) == 1 and all(file_systems):
        return "all devices share one file system; if it fails, every copy is lost"
    nodes = {device.node for device in ring.disks}
    if len(nodes) > 1 and all(node.startswith("127.") for node in nodes):
        return "all nodes are on one machine, and may share a disk; if it fails, every copy is lost"
    return ""


@dataclass(frozen=True, slots=True)
class _Case:
    """What the sentences are made of."""

    names: Names
    known: Mapping[int, Device]
    kept: frozenset[int]
    """Devices that the newest ring has: the operator has given up all others."""
    states: Mapping[int, DeviceState]
    tables: Tables
    service: Service
    census: Census
    layouts: Sequence[LayoutHealth]

    # ------------------------------------------------------------------------------------------------------------ failing

    def failing(self) -> str:
        """`writes fail: 10.0.0.2 and 10.0.0.3 are down`."""
        return f"{self._what_fails()}: {self._causes()}"

    def lost(self, replacements: Set[int]) -> str:
        """`50% of the partitions are lost: z1d1 and z2d1 were replaced by empty devices`."""
        names = [self.names.device(self.known[number]) for number in sorted(replacements)]
        what = "was replaced by an empty device" if len(names) == 1 else "were replaced by empty devices"
        share = _share(self.service.lost, self.service.copies.size)
        return f"{share} of the partitions are lost: {listed(names, 'and')} {what}"

    def down_in_ring(self) -> list[str]:
        """Name the largest domains that are down, and that the newest ring still has."""
        return list(self.names.largest(self._down() & self.kept))

    def detail(self, level: Level) -> str:
        """Which requests are meant, or what is to become of a device that is down."""
        if level == Level.FAILING:
            service = self.service
            if service.lost:
                down = f"; down: {listed(names, 'and')}" if (names := self._down_names()) else ""
                return f"until then, requests that need these partitions fail, and nothing of theirs is deleted{down}"
            if service.silent or service.unsure or service.unwritable or self._unreadable():
                return ""
            return "conditional writes and changes of settings fail; reads and other writes work"
        names = self.down_in_ring()
        if not names and self.census.counts.lost_bodies:
            return "the daemons' log names the lost objects: upload them again, or delete them"
        if not names and not self._down() and any(one.degraded for one in self.layouts):
            return "missing fragments are rebuilt from the others (`ringstead daemon rebuilder`)"
        if not names:
            return "data is on its way to where the newest ring wants it" if self._down() else ""
        one = len(names) == 1
        them = "it, or take it out of the ring if it is" if one else "them, or take out of the ring what is"
        return f"{listed(names, 'and')} {'is' if one else 'are'} down: start {them} gone for good"

    def _what_fails(self) -> str:
        service, parts = self.service, self.service.copies.size
        unread = service.silent + service.unsure
        if service.silent == parts:
            return "reads and writes fail"
        if not unread and (titles := self._unreadable()):
            others = ("writes fail", "some writes fail")[service.unwritable < parts]
            also = ""
            if service.unwritable:
                also = f", {others}"
            elif service.undecided:
                also = ", some other requests fail"
            return f"objects of {listed(titles, 'and')} can't be read{also}"
        if service.unwritable == parts:
            return "writes fail" + (f", and {_share(unread, parts)} of the data can't be read" if unread else "")
        if unread:
            writes = ", some writes fail" if service.unwritable else ""
            return f"{_share(unread, parts)} of the data can't be read{writes}"
        return "some writes fail" if service.unwritable else "some requests fail"

    def _unreadable(self) -> list[str]:
        return [one.title for one in self.layouts if not one.readable]

    def _causes(self) -> str:
        """What is wrong, by kind: `z3 is down`, `10.0.0.1/sdb and 10.0.0.2/sdb are full`."""
        said = []
        for names, one, several in (
            (self._down_names(), "is down", "are down"),
            (self._devices(self._fenced()), "takes no writes", "take no writes"),
            (self._devices(self._full()), "is full", "are full"),
            (self._devices(self._filling()), "is being filled", "are being filled"),
        ):
            if names:
                said.append(f"{listed(names, 'and')} {one if len(names) == 1 else several}")
        return ", ".join(said)

    def _down_names(self) -> list[str]:
        """What is down: devices, machines, zones."""
        return list(self.names.largest(self._down()))

    def _devices(self, ids: Set[int]) -> list[str]:
        if len(ids) == len(self.known) > 1:
            return ["every device"]
        return [self.names.device(self.known[number]) for number in sorted(ids)]

    def _down(self) -> set[int]:
        return {number for number, state in self.states.items() if not state.up}

    def _fenced(self) -> set[int]:
        return {number for number, state in self.states.items() if state.up and state.fenced}

    def _full(self) -> set[int]:
        return {number for number, state in self.states.items() if state.up and state.full and not state.fenced}

    def _filling(self) -> set[int]:
        return {number for number, state in self.states.items() if state.up and state.filling}

    def remedy(self) -> str:
        """What an operator can do: `start one of them`. The single steps that end it, else as many of them as it takes."""
        steps = [("start", name, set(ids)) for name, ids in self.names.largest(self._down()).items()]
        starts = len(steps)
        steps += [("release", self.names.device(self.known[number]), {number}) for number in sorted(self._fenced())]
        if full := self._full():
            steps.append(("add devices or delete data", "", full))
        if not steps:
            return "wait until that is done"
        enough = [step for step in steps if self._ends(step[2])]
        if starts < len(steps):
            return _orders(enough, "or") if enough else _orders(steps, "and")
        if len(enough) == len(steps):
            return "start one of them" if len(steps) > 1 else _orders(steps, "or") if self._filling() else "start it"
        if enough:
            return _orders(enough, "or")
        pairs = combinations([ids for _, _, ids in steps], 2)
        if 2 < len(steps) <= PAIRS_OF_MAX and all(self._ends(one | other) for one, other in pairs):
            return "start two of them"
        return "start them"

    def _ends(self, mended: Set[int]) -> bool:
        """Whether nothing fails any more once these devices are well."""
        states = {**self.states, **dict.fromkeys(mended, DeviceState())}
        return not any(self.tables.service(states).failing) and not self.census.unreadable(states)

    # -------------------------------------------------------------------------------------------------------- fewer copies

    def fewer(self, copies: int, wanted: int) -> str:
        """`2 of 3 copies: do not stop z1 or z2`, with the fragments of the layout that is worst off."""
        up = self.states.keys() - self._down()
        needed = [
            name
            for name, ids in self.names.domains(up).items()
            if self.tables.service(self.states, without=ids).worse_than(self.service)
            or self.census.unreadable(self.states, without=ids)
        ]
        counts = [f"{copies} of {wanted} copies"] if (self.service.copies < self.service.wanted).any() else []
        if worst := min((one for one in self.layouts if one.degraded), key=lambda one: one.spare or 0, default=None):
            counts.append(f"{worst.fragments} of {worst.layout.width} {unit_of(worst.layout)} in {worst.title}")
        why = f"do not stop {listed(needed, 'or')}" if needed else self._causes()
        return ": ".join(filter(None, (", ".join(counts), why)))

    # ----------------------------------------------------------------------------------------------------------- attention

    def reason(self, unsettled: int, problem: str) -> str:
        """What an operator should know although all copies are there; empty if there is nothing."""
        service = self.service
        if not all(state.takes_data for state in self.states.values()):
            taken, wanted = service.fewest_taken, int(service.wanted.min())
            return self._causes() + (f"; new data gets {taken} of {wanted}" if taken < wanted else "")
        records = int(service.wanted.min())
        for one in self.layouts:
            if one.fragments is not None and one.layout.parity_count >= records:
                return (
                    f"{one.title} needs {one.layout.parity_count + 1} copies of its records; raise the ring's replica "
                    "count, or convert its buckets"
                )
        if diverted := [one.title for one in self.layouts if one.diverted]:
            return f"{listed(diverted, 'and')} can't be placed safely, so new large objects are stored replicated"
        if not self.census.finished:
            return "the fragments of storage policies could not be compared in time"
        if problem:
            return f"not every node can follow the ring: {problem}"
        if unsettled:
            what = "1 partition is" if unsettled == 1 else f"{unsettled:,} partitions are"
            return f"{what} still being brought up to date; stop nothing until that is done"
        if service.unproven:
            return "its devices are new and still being compared with each other"
        return ""


def _orders(steps: Sequence[tuple[str, str, Set[int]]], word: str) -> str:
    """`start a or b`."""
    names: dict[str, list[str]] = {}
    for verb, name, _ in steps:
        names.setdefault(verb, []).append(name)
    return f" {word} ".join(f"{verb} {listed(on, word)}".strip() for verb, on in names.items())


def _share(count: int, parts: int) -> str:
    percent = 100 * count / parts
    return f"{percent:.0f}%" if percent >= 1 else "less than 1%"


def _copies(service: Service) -> str:
    fewest, most = int(service.wanted.min()), int(service.wanted.max())
    if fewest != most:
        return f"its {fewest} or {most} copies"
    return "1 copy" if most == 1 else f"{most} copies"
