"""Reports of storage that may hang.

Problem: a call to a dead NFS server never returns and cannot be cancelled. The host must still report, at once after the
first time, and stuck calls must not pile up until no thread is left for other storage.

Idea: one task for each storage reads its reports, and callers wait for that task only until a deadline. While a reading is
overdue no other begins. Until one ends in time again, nobody waits for the storage, and it takes no new work.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import SrFacts
from scheduler.libvirt.agent.storage.base import Storage
from scheduler.libvirt.model import Disk, SrReport

ANSWER_S_MAX: Final = 10.0
SLOW_FAILURE_S: Final = 3.0
"""A reading that fails after so long has run into a timeout of its own."""

log = structlog.get_logger("scheduler.agent")


@dataclass
class _Reading:
    storage: Storage
    report: SrReport | None = None


@dataclass
class _Reader:
    next: _Reading | None = None
    """Shared by all who asked since the present reading began."""
    is_busy: bool = False
    deadline: float = math.inf
    has_timed_out: bool = False
    ended: trio.Event = field(default_factory=trio.Event)
    """Set when the present reading ends."""
    facts: SrFacts | None = None
    problem: str = ""
    disks: tuple[Disk, ...] = ()
    """Those that the last reading listed in spite of its problem. The ring is slow to give such a list."""


class Watch:
    """Watches all storage of one host."""

    def __init__(self, changed: Callable[[], None]) -> None:
        """Prepare to watch. `changed` is called when a storage fails or recovers."""
        self._changed = changed
        self._readers: dict[str, _Reader] = {}

    def hangs(self, sr: str) -> bool:
        """Whether a reading is overdue, or the last one timed out."""
        reader = self._readers.get(sr)
        return reader is not None and (reader.has_timed_out or trio.current_time() >= reader.deadline)

    async def reports(self, storages: Iterable[Storage]) -> tuple[SrReport, ...]:
        """Each from a reading that began after this call, or with a problem."""
        chosen, found = list(storages), {}

        async def read(storage: Storage) -> None:
            found[storage.uuid] = await self._report(storage)

        async with trio.open_nursery() as nursery:
            for storage in chosen:
                nursery.start_soon(read, storage)
        return tuple(found[storage.uuid] for storage in chosen)

    async def _report(self, storage: Storage) -> SrReport:
        reader = self._readers.setdefault(storage.uuid, _Reader())
        reading = reader.next = reader.next or _Reading(storage)
        reading.storage = storage  # it may have been opened again, with other settings
        if not reader.is_busy:
            reader.is_busy = True
            reader.deadline = trio.current_time() + ANSWER_S_MAX
            trio.lowlevel.spawn_system_task(self._read, reader)
        while reading.report is None and not self.hangs(storage.uuid):
            with trio.move_on_at(reader.deadline):
                await reader.ended.wait()
        if reading.report is not None:
            return reading.report
        self._note(storage, reader, reader.problem or f"it has not answered for {ANSWER_S_MAX:.0f} s")
        return _failed(storage, reader, reader.problem)

    async def _read(self, reader: _Reader) -> None:
        while (reading := reader.next) is not None:
            storage = reading.storage
            reader.next = None
            reader.deadline = trio.current_time() + ANSWER_S_MAX
            try:
                reading.report = await storage.report()
            except Exception as error:  # an error in a system task would end the agent
                log.exception("a storage's report failed", storage=storage.name)
                reading.report = _failed(storage, reader, f"its report failed ({error!r}); see the host's log")
            reader.facts = reading.report.facts
            reader.disks = reading.report.disks if reading.report.problem else ()
            self._note(storage, reader, reading.report.problem)
            took_s = trio.current_time() - (reader.deadline - ANSWER_S_MAX)
            has_failed = bool(reader.problem) and not reading.report.is_usable
            reader.has_timed_out = has_failed and took_s >= SLOW_FAILURE_S
            reader.ended.set()
            reader.ended = trio.Event()
        reader.is_busy = False
        reader.deadline = math.inf

    def _note(self, storage: Storage, reader: _Reader, problem: str) -> None:
        was_well = not reader.problem
        reader.problem = problem
        if was_well and problem:
            log.warning("a storage cannot be used", storage=storage.name, reason=problem)
        if was_well == bool(problem):
            self._changed()


def _failed(storage: Storage, reader: _Reader, problem: str) -> SrReport:
    facts = reader.facts or SrFacts(storage.uuid, storage.name, "", storage.shared, 0, 0, 0, frozenset())
    return SrReport(facts, reader.disks, problem=problem)
