"""What a kind of task declares, and how a kind is found by its stored name.

Idea: a kind is one value in the `KINDS` of the module that has its actions. Actions submit tasks themselves, so this module
cannot import them. It lists them in `MODULES`, and the first lookup loads them all.

Rejected: a table for each property, where a forgotten entry made a kind harmless. Registration on import, where an answer
depends on what a process has imported.

Invariant: an unknown kind is destructive, and has no stage that could run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import cache
from importlib import import_module
from typing import Final

from sqlalchemy import Connection

from scheduler.records.types import TaskData, TaskRecord
from scheduler.tasks.machine import Event, Stage, transition
from scheduler.tasks.tools import Job, Outcome

MODULES: Final = (
    "scheduler.lifecycle.actions.adopt",
    "scheduler.lifecycle.actions.adopt_vm",
    "scheduler.lifecycle.actions.backups",
    "scheduler.lifecycle.actions.changes",
    "scheduler.lifecycle.actions.drain",
    "scheduler.lifecycle.actions.failover",
    "scheduler.lifecycle.actions.hardware",
    "scheduler.lifecycle.actions.level",
    "scheduler.lifecycle.actions.move",
    "scheduler.lifecycle.actions.networks",
    "scheduler.lifecycle.actions.pool_check",
    "scheduler.lifecycle.actions.resize",
    "scheduler.lifecycle.actions.restore",
    "scheduler.lifecycle.actions.server_build",
    "scheduler.lifecycle.actions.server_capture",
    "scheduler.lifecycle.actions.server_delete",
    "scheduler.lifecycle.actions.server_power",
    "scheduler.lifecycle.actions.server_snapshots",
    "scheduler.lifecycle.actions.volume_move",
    "scheduler.lifecycle.actions.volume_revert",
    "scheduler.lifecycle.actions.volume_upload",
    "scheduler.lifecycle.actions.volumes",
    "scheduler.lifecycle.backups.recovery",
    "scheduler.metal.tasks.kinds",
)

Action = Callable[[Job], Awaitable[Outcome]]
Hook = Callable[[Connection, TaskRecord], None]
"""Changes records in the transaction that closes a task."""


def always(_task: TaskRecord) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class TaskKind:
    """One kind of task. Its name, its stages' names and its data are a stored format.

    verb              what it does, such as "build server". Scripts read this in the commands' JSON
    data              what it is submitted with
    destructive       whether a second run, long after the first, can do harm: it overwrites or deletes data, if only in
                      its rollback, or takes the power or a disk from a guest. See `scheduler.tasks.holds`
    repeatable        whether a destructive task's stage may run again after a crash
    rounds_max        how many hosts or SRs it tries
    title, describe   users' words for the kind and for one task, where they differ from the verb
    on_failure        replaces the default, which records the error as the subject's fault
    on_drop           runs before that if the operator drops a held task
    blocks_failover   whether it changes where its server is, so that a failover waits for it
    delays_start      it decides whether its server runs, or may leave disks half changed, so a failover's start waits
    reads_images      the images that its data names cannot be deleted while it is open
    is_recovery       it brings back the servers of a lost host. See `scheduler.leases.suspects`
    """

    name: str
    verb: str
    data: type[TaskData]
    _: KW_ONLY
    destructive: bool
    repeatable: Callable[[TaskRecord], bool] = always
    stages: Mapping[str, Stage[Action]] = field(default_factory=dict)
    rounds_max: int = 1
    title: str = ""
    describe: Callable[[TaskRecord], str] = lambda _: ""
    on_success: Hook | None = None
    on_failure: Hook | None = None
    on_drop: Hook | None = None
    blocks_failover: Callable[[TaskRecord], bool] = lambda _: False
    delays_start: bool = False
    reads_images: bool = False
    is_recovery: bool = False

    def with_stages(self, **stages: Stage[Action]) -> TaskKind:
        return replace(self, stages=stages)

    @property
    def first(self) -> str:
        """The stage at which each round begins."""
        return next(iter(self.stages), "")

    def advance(self, task: TaskRecord, event: Event, reason: str, now_s: float) -> TaskRecord:
        """The task after its present stage ended in `event`."""
        return transition(self.stages, self.rounds_max, task, event, reason, now_s)


@cache
def all_kinds() -> Mapping[str, TaskKind]:
    """Every kind by its name. The first call imports all actions, so commands and the actions' own imports avoid it."""
    kinds = [kind for module in MODULES for kind in import_module(module).KINDS]
    by_name = {kind.name: kind for kind in kinds}
    assert len(by_name) == len(kinds), "two kinds of task have the same name"
    return by_name


def kind_of(name: str) -> TaskKind:
    """The kind of a stored task. Of one that only a newer version knows, the worst is assumed."""
    return all_kinds().get(name) or TaskKind(
        name, name, TaskData, destructive=True, blocks_failover=always, delays_start=True, reads_images=True
    )
