"""How well a project is backed up, for the first page.

Problem: working it out reads every server, volume and backup, and the first page must not wait for that.

Idea: it is worked out in the background. A page shows the last result, and the next live update brings the new one.
A small cloud is counted for each page, so that its first server or backup shows at once.

Invariant: no result older than SHOWN_S_MAX is shown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import trio

from proxy.store.cache import remember
from ringstead.api.console.frame.site import explained
from ringstead.api.console.frame.view import Badge, Cell, Link, Tile
from ringstead.api.core.backend import Backend
from ringstead_common.duration_text import short_duration
from scheduler.answers.storage import Protection

FRESH_S: Final = 30.0
SHOWN_S_MAX: Final = 90.0
WAIT_S: Final = 0.03
"""Enough for a small cloud's first result."""
SMALL_COUNT_MAX: Final = 30
SMALL_WAIT_S: Final = 0.5
Load: TypeAlias = Callable[[], Awaitable[Sequence[Protection]]]


@dataclass(frozen=True, slots=True)
class BackupSummary:
    """`ages_s` are of those among `count` servers and volumes that have a backup. `count` is None after a failure."""

    at_s: float
    count: int | None
    ages_s: Sequence[float]
    problems: Sequence[str]


def backup_tile(count: int, ages_s: Sequence[float]) -> Tile:
    """An age is shown only if it holds for all `count` servers and volumes."""
    if not count:
        return Tile("Backed up", Link("None", "/backups", {"all": "1"}), "Nothing to back up")
    missing = count - len(ages_s)
    note: Cell = Badge(f"No backup: {missing:,}", "warn") if missing else f"All within {short_duration(max(ages_s))}"
    return Tile("Backed up", Link(f"{len(ages_s):,} of {count:,}", "/backups", {"all": "1"}), note)


class BackupSummaries:
    """The summaries of backups, by project."""

    def __init__(self, backend: Backend) -> None:
        self._nursery = backend.cluster.background
        self._known: dict[str, BackupSummary] = {}
        self._loading: dict[str, trio.Event] = {}

    async def get(self, project: str, load: Load) -> BackupSummary | None:
        """Return the summary of a project's backups, and renew it in the background. None while there is no recent one."""
        known = self._known.get(project)
        small = known is not None and known.count is not None and known.count <= SMALL_COUNT_MAX
        if (small or not self._within(project, FRESH_S)) and project not in self._loading:
            assert self._nursery is not None
            loaded = self._loading[project] = trio.Event()
            self._nursery.start_soon(self._load, project, load)
            with trio.move_on_after(SMALL_WAIT_S if small else 0 if self._within(project, SHOWN_S_MAX) else WAIT_S):
                await loaded.wait()
        return self._within(project, SHOWN_S_MAX)

    def _within(self, project: str, age_s: float) -> BackupSummary | None:
        known = self._known.get(project)
        return known if known and trio.current_time() < known.at_s + age_s else None

    async def _load(self, project: str, load: Load) -> None:
        try:
            found = await load()
        except Exception as error:  # it would end the service's other background work
            summary = BackupSummary(trio.current_time(), None, (), [f"Backups can't be shown: {explained(error)}"])
        else:
            problems = [f"Backup of {one.name}: {one.problem}." for one in found if one.problem and one.schedules]
            ages_s = [one.age_s for one in found if one.age_s is not None]
            summary = BackupSummary(trio.current_time(), len(found), ages_s, problems)
        remember(self._known, project, summary)
        self._loading.pop(project).set()
