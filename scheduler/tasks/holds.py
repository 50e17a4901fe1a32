"""Tasks that are held for the operator because they may have run already. Pure.

Problem: after a restore or a failover the database can be older than the pools. A task that it shows as open may have
ended long ago. A second revert, or the rollback of a second build, then destroys what guests have written since.

Idea: the pools are the witnesses. Before each stage of a destructive task, the controller commits a random *mark* to the
database and then writes it to the pool (`scheduler.tasks.task_guard`). A mark that the database does not know proves
that the database has gone back. Each mark also says how new the tasks were that had run by then, so later requests are
not held. See docs/decisions/pools-witness-tasks.md.

A database from the middle of a task's last stage knows all of that task's marks. So the last one is replaced by its *end
mark*, which a database knows only if it shows the task as closed.

A task is also held if controllers keep dying in it (`scheduler.leases.attempts`).

A hold is a field of the task's data and a `not_before_s` that never comes. Earlier releases therefore respect it too.

Invariant: a mark is removed from a pool only after a newer one is there that covers at least the same tasks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from scheduler.leases.attempts import CAUSE
from scheduler.records.types import TaskRecord, TaskState

NEVER_S: Final = 1e18
_END: Final = "-end"

_MARK: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})\.([0-9]{1,18})\.([A-Za-z0-9-]{1,64})")


@dataclass(frozen=True, slots=True, order=True)
class Mark:
    """Proof that a stage of a task has begun in a pool.

    id_max, created_ms_max   no task that has run in the pool had a higher number, or was created later. Both are kept
                             because numbers are used again after a restore, and clocks can be wrong.
    """

    task_id: int
    id_max: int
    created_ms_max: int
    nonce: str

    def __str__(self) -> str:
        return f"{self.task_id}.{self.id_max}.{self.created_ms_max}.{self.nonce}"

    @property
    def is_end(self) -> bool:
        """Whether it says that its task has ended."""
        return self.nonce.endswith(_END)

    def end(self) -> Mark:
        """What replaces this mark when its task has ended."""
        return replace(self, nonce=self.nonce + _END)

    def covers(self, task: TaskRecord) -> bool:
        """Whether the task is old enough to have run before this mark was written."""
        return task.id <= self.id_max and _created_ms(task) <= self.created_ms_max


def parse_marks(texts: Iterable[str]) -> set[Mark]:
    """Parse marks. Text that is no mark is left out."""
    return set(filter(None, map(_parse_mark, texts)))


@lru_cache(1024)  # every stage looks at the marks of all running tasks
def _parse_mark(text: str) -> Mark | None:
    found = _MARK.fullmatch(text)
    return Mark(int(found[1]), int(found[2]), int(found[3]), found[4]) if found else None


def next_mark(task: TaskRecord, nonce: str, earlier: Iterable[Mark]) -> Mark:
    """A mark that covers this task and all that the earlier marks cover."""
    id_max, created_ms_max = task.id, _created_ms(task)
    for each in earlier:
        id_max, created_ms_max = max(id_max, each.id_max), max(created_ms_max, each.created_ms_max)
    return Mark(task.id, id_max, created_ms_max, nonce)


def is_known(mark: Mark, writer: TaskRecord | None) -> bool:
    """Whether the database has recorded the mark. `writer` is its task of the mark's number."""
    if writer is None or (mark.is_end and writer.state is TaskState.OPEN):
        return False
    return mark.nonce.removesuffix(_END) in writer.data.marks


def casts_doubt(unknown: Mark, task: TaskRecord) -> bool:
    """Whether a mark that the database does not know means that this destructive task must be held."""
    return unknown.covers(task) and str(unknown) not in task.data.cleared_marks


def is_held(task: TaskRecord) -> bool:
    """Whether it waits for `ringstead task run` or `ringstead task drop`."""
    return task.state is TaskState.OPEN and task.data.held is not None and not task.cancelled


def hold_text(task_id: int, cause: str) -> str:
    why = cause if cause == CAUSE else f"it may have run already, because {cause}"
    return f"held: {why}. `ringstead task run {task_id}` continues it, `ringstead task drop {task_id}` ends it"


def held(task: TaskRecord, cause: str) -> TaskRecord:
    return replace(task, data=replace(task.data, held=cause), not_before_s=NEVER_S, error=hold_text(task.id, cause))


def with_cleared(task: TaskRecord, marks: Iterable[Mark]) -> TaskRecord:
    """The task, which these marks will not hold again."""
    cleared = tuple(sorted({*task.data.cleared_marks, *map(str, marks)}))
    return replace(task, data=replace(task.data, cleared_marks=cleared))


def released(task: TaskRecord) -> TaskRecord:
    """The task, due at once."""
    return replace(task, data=replace(task.data, held=None, was_held=True, begun=False), not_before_s=0.0, error="")


def _created_ms(task: TaskRecord) -> int:
    return max(0, int(task.created_s * 1000))
