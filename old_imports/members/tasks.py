"""The tables of tasks that releases 0.1 and 0.2 had, derived from today's kinds. Their stages name actions by strings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.records.types import TaskRecord
from scheduler.tasks.machine import Event, Stage
from scheduler.tasks.task_kinds import Action, TaskKind, all_kinds


@dataclass(frozen=True, slots=True)
class Machine:
    """One kind of work: its first stage, its stages, and how often the whole is begun anew."""

    first: str
    stages: Mapping[str, Stage[str]]
    rounds_max: int = 1
    verb: str = field(default="")
    """What people call it: "build server"."""


def advance(task: TaskRecord, event: Event, reason: str, now_s: float) -> TaskRecord:
    """The task after its present stage ended in `event`."""
    return all_kinds()[task.kind].advance(task, event, reason, now_s)


def _machine(kind: TaskKind) -> Machine:
    stages = {
        name: Stage(stage.action.__name__, stage.on, stage.otherwise, stage.attempts_max, stage.exhausted)
        for name, stage in kind.stages.items()
    }
    return Machine(kind.first, stages, kind.rounds_max, kind.verb)


def _actions_of(*kinds: str) -> tuple[Action, ...]:
    return tuple(dict.fromkeys(stage.action for name in kinds for stage in all_kinds()[name].stages.values()))


MACHINES = {name: _machine(kind) for name, kind in all_kinds().items()}
ACTIONS = {action.__name__: action for action in _actions_of(*MACHINES)}
ADOPT_VM = _actions_of("adopt-vm")
BACKUPS = _actions_of("backup", "snapshot-backup", "backup-verify", "backup-test", "backup-prune")
RESTORE = _actions_of("restore", "restore-new", "volume-restore")
VOLUME_MOVE = _actions_of("volume-move")
