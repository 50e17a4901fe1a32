"""What a task does and to what, in users' words: "shut down server", "web".

Problem: a task has only its subject's id, and outlives a subject that is deleted. One kind of task can do several things.

Idea: the name is stored with the task when it is submitted. The words depend on the kind and on what the task was asked for.

Rejected: changing `TaskKind.verb`. Scripts read it in the commands' JSON.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection, select

from scheduler.formats.public_names import zone_label
from scheduler.records import store
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.records.network.networks import NetworkRecord
from scheduler.records.tables import BACKUPS
from scheduler.records.types import HostRecord, PoolRecord, ServerRecord, TaskRecord, VolumeRecord
from scheduler.tasks.task_data.servers import UNSHELVE, ResizeData
from scheduler.tasks.task_kinds import all_kinds, kind_of

ZONE_PREFIX: Final = "zone:"


def work_text(kind: str) -> str:
    """The words for a kind of task, or for the name of a power action."""
    if known := all_kinds().get(kind):
        return known.title or known.verb
    return "force off server" if kind == "CUT" else f"{kind.lower().replace('_', ' ')} server"


def task_text(task: TaskRecord) -> str:
    """What a task does, such as "attach volume"."""
    kind = kind_of(task.kind)
    return kind.describe(task) or kind.title or kind.verb


def verb_of(task: TaskRecord) -> str:
    """What a task does, for scripts. Unshelving runs as a resize, which earlier releases know."""
    return UNSHELVE if task.kind == "resize" and ResizeData.of(task.data).unshelves else kind_of(task.kind).verb


def stage_text(task: TaskRecord) -> str:
    """What its stage does, such as "choosing a host". A stage that only a newer controller knows keeps its name."""
    stage = kind_of(task.kind).stages.get(task.stage)
    return stage.words if stage else task.stage


def subject_names(connection: Connection, subjects: Collection[str]) -> dict[str, str]:
    """The names by subject, for those that exist or have a backup."""
    ids = {subject: subject.removeprefix("backups-").removeprefix("check-") for subject in subjects}
    names = {key: zone_label(key.removeprefix(ZONE_PREFIX)) for key in subjects if key.startswith(ZONE_PREFIX)}
    names["level"] = "hosts"
    for kind in (ServerRecord, VolumeRecord, HostRecord, NetworkRecord, PoolRecord, MachineRecord):
        if unnamed := {*ids.values()} - names.keys():
            names |= store.names_of(connection, kind, unnamed)
    for source_id in (key for subject, key in ids.items() if key != subject and key not in names):
        query = select(BACKUPS.c.source_name).where(BACKUPS.c.source_id == source_id).limit(1)
        names[source_id] = connection.scalar(query) or ""
    return {subject: names[key] for subject, key in ids.items() if names.get(key)}
