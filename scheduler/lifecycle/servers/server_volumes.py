"""Volumes that are created or deleted together with a server.

Problem: a boot volume that is created first may land where no host can take its server, and is left over if the server
fails.

Idea: such a volume is part of the server's build. It is claimed in the same transaction, and a failed build removes it.

Invariant: a volume that is `creating` and has a `server_id` has no task of its own; the server's tasks handle it.
"""

from __future__ import annotations

from collections.abc import Iterable

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import SnapshotRecord, VolumeRecord, VolumeState
from scheduler.tasks import tasks
from scheduler.tasks.task_data.storage import VolumeDeleteData


def unfinished(volumes: Iterable[VolumeRecord]) -> list[VolumeRecord]:
    """Return those of a server's volumes that its build creates."""
    return [volume for volume in volumes if volume.state is VolumeState.CREATING]


def unfinished_of(connection: Connection, server_id: str) -> list[VolumeRecord]:
    return store.all_of(connection, VolumeRecord, server_id=server_id, state=VolumeState.CREATING)


def finish(connection: Connection, server_id: str) -> None:
    """Make the volumes of a build that has succeeded ordinary volumes."""
    for volume in unfinished_of(connection, server_id):
        store.change(connection, VolumeRecord, volume.id, state=VolumeState.IN_USE)


def delete_with_server(connection: Connection, server_id: str, now_s: float) -> None:
    """Start deleting the volumes that go with a deleted server. One with snapshots or open work stays."""
    for volume in store.all_of(
        connection, VolumeRecord, server_id=server_id, delete_with_server=True, state=VolumeState.IN_USE
    ):
        if store.count_of(connection, SnapshotRecord, volume_id=volume.id) or tasks.open_task(connection, volume.id):
            continue
        store.change(connection, VolumeRecord, volume.id, state=VolumeState.DELETING, server_id="", device="")
        tasks.submit(
            connection, "volume-delete", volume.id, volume.project, VolumeDeleteData(disk=volume.disk_uuid), now_s
        )
