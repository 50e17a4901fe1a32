"""What a task does and to what, in users' words: "shut down server", "web".

Problem: a task has only its subject's id, and outlives a subject that is deleted. One kind of task can do several things.

Idea: the name is stored with the task when it is submitted. The words depend on the kind and on what the task was asked for.

Rejected: changing `Machine.verb`. Scripts read it in the commands' JSON.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection, select

from scheduler.lifecycle.machine import MACHINES, verb_of
from scheduler.lifecycle.task_data import UNSHELVE, BuildData, HostsData, PowerData
from scheduler.public_names import zone_label
from scheduler.records import store
from scheduler.records.networks import NetworkRecord
from scheduler.records.tables import BACKUPS
from scheduler.records.types import HostRecord, PoolRecord, ServerRecord, TaskRecord, VolumeRecord

_ZONE: Final = "zone:"
_ACTIONS: Final = {
    "build": "create server",
    "nic-add": "add NIC",
    "nic-remove": "remove NIC",
    "drain": "evacuate host",
    "level": "rebalance",
    "CUT": "force off server",
}
"""Where commands and buttons have other words than a machine's verb or a power action."""


def work_text(kind: str) -> str:
    """For a kind of task, or the name of a power action."""
    return _ACTIONS.get(kind) or (
        MACHINES[kind].verb if kind in MACHINES else f"{kind.lower().replace('_', ' ')} server"
    )


def task_text(task: TaskRecord) -> str:
    """What a task does, such as "attach volume"."""
    if task.kind == "power":
        data = PowerData.of(task.data)
        return "shelve server" if data.shelve else work_text(data.action.name)
    if task.kind == "drain" and HostsData.of(task.data).returns_to:
        return "return servers to host"
    if task.kind == "drain" and task.subject.startswith(_ZONE):
        return "drain zone"
    if task.kind == "build" and BuildData.of(task.data).clone_of:
        return "create clone"
    verb = verb_of(task)
    return "unshelve server" if verb == UNSHELVE else _ACTIONS.get(task.kind, verb)


def subject_names(connection: Connection, subjects: Collection[str]) -> dict[str, str]:
    """By subject, for those that exist or have a backup."""
    ids = {subject: subject.removeprefix("backups-").removeprefix("check-") for subject in subjects}
    names = {key: zone_label(key.removeprefix(_ZONE)) for key in subjects if key.startswith(_ZONE)}
    names["level"] = "hosts"
    for kind in (ServerRecord, VolumeRecord, HostRecord, NetworkRecord, PoolRecord):
        if unnamed := {*ids.values()} - names.keys():
            names |= store.names_of(connection, kind, unnamed)
    for source_id in (key for subject, key in ids.items() if key != subject and key not in names):
        query = select(BACKUPS.c.source_name).where(BACKUPS.c.source_id == source_id).limit(1)
        names[source_id] = connection.scalar(query) or ""
    return {subject: names[key] for subject, key in ids.items() if names.get(key)}
