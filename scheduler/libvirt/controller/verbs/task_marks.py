"""`MarkVerbs` over the agents. `scheduler.libvirt.marks` has the argument."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.libvirt import marks
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.wire import Call

RECENT_S: Final = 5.0
"""How old the marks in an inventory may be. Other controllers write marks too."""


class TaskMarks:
    """The `MarkVerbs` of the pool."""

    refusal = ""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._seen: dict[str, tuple[marks.MarkEntry, ...]] = {}
        """By the names of the hosts that answered the last call."""
        self._read_at = -math.inf
        self._turn = trio.Lock()

    async def read(self) -> Sequence[str]:
        if not any(link.answers for link in self._hosts.links.values()):
            await self._hosts.refresh_all()
        async with self._turn:
            answering = [name for name, link in self._hosts.links.items() if link.answers]
            errors = await self._ask(answering, ReadMarks(self._hosts.owner))
            if errors and not self._seen:
                raise errors[0]
            self._read_at = trio.current_time()
            return marks.current(self._seen)

    async def recent(self, *, fresh: bool) -> tuple[str, ...]:
        """The marks for the inventory. A task reads the marks by itself, and meets any error then."""
        if fresh or trio.current_time() - self._read_at > RECENT_S:
            with suppress(HypervisorError):
                await self.read()
        return tuple(marks.current(self._seen))

    async def write(self, mark: str, replaced: Sequence[str]) -> None:
        """See `MarkVerbs.write`. It must reach all hosts that answered the last read, or a majority of all hosts."""
        if not self._seen:
            await self.read()
        async with self._turn:
            names = self._hosts.links.keys()
            change = marks.plan(self._seen, names - self._seen.keys(), mark, replaced)
            errors = await self._ask(list(self._seen), WriteMarks(self._hosts.owner, change))
            if not self._seen or (errors and 2 * len(self._seen) <= len(names)):
                raise Unreachable(f"too few hosts have recorded the task: {errors[0] if errors else 'none answers'}")

    async def _ask(self, names: Iterable[str], call: Call[tuple[marks.MarkEntry, ...]]) -> list[HypervisorError]:
        seen, errors = {}, []

        async def ask(name: str) -> None:
            try:
                if link := self._hosts.links.get(name):
                    seen[name] = await link.agent.call(call)
            except HypervisorError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(ask, name)
        self._seen = seen
        return errors
