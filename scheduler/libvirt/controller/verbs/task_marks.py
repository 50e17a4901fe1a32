"""`MarkVerbs` over the agents. `scheduler.libvirt.marks` has the argument.

A large pool has a few *witnesses*, spread over its zones, so that a stage of a task does not cost a call to every host.
Another controller may have chosen others. So a read also asks each host that this process has not asked since it was
silent, that showed or was named by an entry, or that it last asked a minute ago.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import trio

from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.libvirt import marks
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.wire import Call

RECENT_S: Final = 5.0
"""How old the marks in an inventory may be. Other controllers write marks too."""
WITNESS_COUNT: Final = 5
ALL_EVERY_S: Final = 60.0

_Entries: TypeAlias = tuple[marks.MarkEntry, ...]


class TaskMarks:
    """The `MarkVerbs` of the pool."""

    refusal = ""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._seen: dict[str, _Entries] = {}
        """By the names of the hosts that answered the last call."""
        self._read_at = -math.inf
        self._all_read_at = -math.inf
        self._chosen: set[str] = set()
        """The names of the witnesses."""
        self._blank: set[str] = set()
        """The names of the hosts that had no entries when they were last asked."""
        self._turn = trio.Lock()

    async def read(self) -> Sequence[str]:
        if not any(link.answers for link in self._hosts.links.values()):
            await self._hosts.refresh_all()
        async with self._turn:
            errors = await self._read()
            if errors and not self._seen:
                raise errors[0]
            self._read_at = trio.current_time()
            return marks.current(self._seen)

    async def _read(self) -> list[HypervisorError]:
        """Read the hosts' marks, and return the errors of those that failed.

        Afterwards `_seen` has the witnesses, and the other hosts that have entries.
        """
        answering = [name for name, link in self._hosts.links.items() if link.answers]
        if trio.current_time() >= self._all_read_at + ALL_EVERY_S:
            self._blank = set()
            self._all_read_at = trio.current_time()
        self._blank.intersection_update(answering)
        self._chosen = self._witnesses(answering)
        call = ReadMarks(self._hosts.owner)
        needed = {name for entries in self._seen.values() for entry in entries for name in entry.witnesses}
        needed.update(self._chosen)
        self._seen, errors = await self._ask(
            {name: call for name in answering if name in needed or name not in self._blank}
        )
        if self._chosen - self._seen.keys() and len(answering) > WITNESS_COUNT:  # others must stand in
            self._seen, errors = await self._ask(dict.fromkeys(answering, call))
            self._chosen = self._witnesses(self._seen)
        self._seen = {name: each for name, each in self._seen.items() if each or name in needed or name in self._chosen}
        return errors

    def _witnesses(self, answering: Iterable[str]) -> set[str]:
        """The first by name of each zone, then the second of each, and so on."""
        counts, ranks = Counter[object](), {}
        for name in sorted(answering):
            link = self._hosts.links.get(name)
            zone = link.report.host.zone if link and link.report else None
            counts[zone] += 1
            ranks[name] = counts[zone]
        return set(sorted(ranks, key=ranks.__getitem__)[:WITNESS_COUNT])

    async def recent(self, *, fresh: bool) -> tuple[str, ...]:
        """The marks for the inventory. A task reads the marks by itself, and meets any error then."""
        if fresh or trio.current_time() - self._read_at > RECENT_S:
            with suppress(HypervisorError):
                await self.read()
        return tuple(marks.current(self._seen))

    async def write(self, mark: str, replaced: Sequence[str]) -> None:
        """See `MarkVerbs.write`. It must reach all witnesses that answered the last read, or a majority of the witnesses.

        Only then do earlier witnesses learn what has become of their entries.
        """
        if not self._chosen & self._seen.keys():
            await self.read()
        async with self._turn:
            names, owner, before = self._hosts.links.keys(), self._hosts.owner, self._seen
            witnesses = [name for name in before if name in self._chosen]
            change = marks.plan(before, names - before.keys(), mark, replaced, witnesses)
            written, errors = await self._ask(dict.fromkeys(witnesses, WriteMarks(owner, change)))
            others = {name: entries for name, entries in before.items() if entries and name not in self._chosen}
            self._seen = others | written
            if not written or (errors and 2 * len(written) <= min(len(names), WITNESS_COUNT)):
                raise Unreachable(f"too few hosts have recorded the task: {errors[0] if errors else 'none answers'}")
            if others:
                calls = {name: WriteMarks(owner, marks.limited_to(change, entries)) for name, entries in others.items()}
                self._seen = (await self._ask(calls))[0] | written

    async def _ask(self, calls: Mapping[str, Call[_Entries]]) -> tuple[dict[str, _Entries], list[HypervisorError]]:
        """Send each host its call. Returns the answers by name, and the errors."""
        seen, errors = {}, []

        async def ask(name: str) -> None:
            try:
                if link := self._hosts.links.get(name):
                    with link.until_lost():  # the failover of its servers waits for the marks
                        seen[name] = await link.agent.call(calls[name])
            except HypervisorError as error:
                errors.append(error)

        self._blank.difference_update(calls)
        async with trio.open_nursery() as nursery:
            for name in calls:
                nursery.start_soon(ask, name)
        self._blank.update(name for name, entries in seen.items() if not entries)
        return seen, errors
