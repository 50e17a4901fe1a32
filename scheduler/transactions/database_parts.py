"""Keeps requests away from the parts of database instances: their servers, volumes, ports, groups and floating IPs.

Problem: a part is an ordinary resource of its project, so that it counts in quotas and usage. About a hundred requests
could change, copy or enter one, and so will those that are written later.

Idea: while a changing request runs, `store` reports each record that it looks up by name or writes, and a part ends the
transaction. So a handler is guarded unless it opts out, with `references.mentioned`. An id is reserved before its part
exists and until it is gone, so no check can be out of date.

Rejected: a lock on the server, which covers no other part. A flag in each part's row, which can't reserve an id.

Invariants:
- The engine reaches only the parts of the instance that it asks for.
- Administrators may move, switch, enter and repair parts, but not delete, detach or copy them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection, bindparam, or_, select

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.applications.databases import DatabasePart, DatabaseRecord
from scheduler.records.kinds import BY_NAME
from scheduler.records.mapping.declaration import Owner
from scheduler.records.network.networks import FloatingIpRecord, PortRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.sql import statements
from scheduler.transactions.references import IdInUse

PART_COLUMNS: Final[dict[type[Any] | None, str]] = {
    ServerRecord: "server_id",
    VolumeRecord: "volume_id",
    PortRecord: "port_id",
    SecurityGroupRecord: "group_id",
    FloatingIpRecord: "floating_id",
}
_FOR_ADMINS: Final = frozenset(
    (
        *("server.migrate", "server.migration-abort", "server.evacuate", "volume.move"),
        *("server.power", "server.console", "server.console-token"),
        *("server.adopt", "server.adopt-vm", "volume.adopt"),
    )
)
_INSTANCES: Final = store.TABLES[DatabaseRecord]
_OWNER: Final = select(_INSTANCES.c.id).where(
    or_(*(_INSTANCES.c[column] == bindparam("part") for column in PART_COLUMNS.values()))
)


def instance_of(connection: Connection, part_id: str) -> DatabaseRecord | None:
    """The instance that has reserved this id."""
    rows = statements.stored_rows(connection, _OWNER, {"part": part_id}) if part_id else []
    return store.find(connection, DatabaseRecord, rows[0][0]) if rows else None


def all_parts(connection: Connection) -> tuple[DatabasePart, ...]:
    """The ids that the instances of all projects have reserved."""
    columns = _INSTANCES.c["id", "name", "project", "tested_id", *PART_COLUMNS.values()]
    rows = connection.execute(select(*columns)).all()
    names = {row.id: row.name for row in rows}
    parts: list[DatabasePart] = []
    for key, name, project, tested_id, *part_ids in rows:
        is_test = tested_id in names
        owner = (tested_id, names[tested_id]) if is_test else (key, name)
        parts += [DatabasePart(part_id, *owner, project, is_test) for part_id in part_ids]
    return tuple(parts)


def parts_among(connection: Connection, ids: Iterable[str]) -> tuple[DatabasePart, ...]:
    """Return the parts that have these ids. It reads only their instances."""
    parts = []
    for part_id in ids:
        if instance := instance_of(connection, part_id):
            tested = store.find(connection, DatabaseRecord, instance.tested_id)
            owner = tested or instance
            parts.append(DatabasePart(part_id, owner.id, owner.name, instance.project, tested is not None))
    return tuple(parts)


def is_guarded(action: str, *, is_read: bool, by_admin: bool) -> bool:
    """Whether a request must leave parts alone. What administrators do with hosts and pools concerns all servers."""
    if not by_admin:
        return not is_read or action == "server.console"
    noun = action.partition(".")[0]
    is_in_project = noun == "image" or (noun in BY_NAME and BY_NAME[noun].owner is Owner.PROJECT)
    return is_in_project and not is_read and action not in _FOR_ADMINS


@dataclass(frozen=True, slots=True)
class PartGuard:
    """A `store.Watcher` for a request about `project`. `instance_id` is set where the engine asks."""

    project: str
    by_admin: bool
    instance_id: str

    def __call__(self, connection: Connection, kind: type[Any] | None, record_id: str) -> None:
        if kind is not None and kind not in PART_COLUMNS:
            return
        instance = instance_of(connection, record_id)
        if instance is None and self.instance_id and kind is not None:
            message = f"{store.NOUNS[kind]} {record_id} is no part of database instance {self.instance_id}"
            raise ServiceError(ErrorKind.FORBIDDEN, message)
        if instance is None or instance.id == self.instance_id:
            return
        if instance.project != self.project and not self.by_admin:
            raise IdInUse(record_id)
        noun = next(
            store.NOUNS[k] for k, column in PART_COLUMNS.items() if k and getattr(instance, column) == record_id
        )
        advice = "to remove it, delete the instance with `ringstead database delete`"
        raise ServiceError(
            ErrorKind.FORBIDDEN,
            f"{noun} {record_id} is part of database instance {instance.name}; "
            + (advice if self.by_admin else "change or delete the instance with `ringstead database`"),
        )


def check_backups_go_on(connection: Connection, project: str, change: str, **where: str) -> None:
    """Raise ServiceError if an instance is on the subnet or network, which `change` would cut off from the object store."""
    for instance in store.all_of(connection, DatabaseRecord, **where):
        whose = f"database instance {instance.name}" if instance.project == project else "another project's database"
        message = f"{change} would stop the backups of {whose}; first delete it with `ringstead database delete`"
        raise ServiceError(ErrorKind.FORBIDDEN, message)
