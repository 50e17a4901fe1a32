"""Checks the counted quotas of `scheduler.records.quotas.quota_table`.

Use is counted, not stored, so it cannot drift. A project's own limit replaces the default, even if it is higher.

Some defaults hold only with libvirt hosts. There, all projects share one plan and the hosts' leases. One project could
slow down every change, push a shared network out of the plan, or take the leases that routers need after a host has failed.
Clusters of release 0.2 have only XCP-ng pools and no such defaults, and must not get any.

Invariant: a check holds a lock until its transaction ends, so the next one counts what this one has added.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Connection, func, select

from scheduler.drivers.table import is_own_nodes
from scheduler.errors import QuotaExceeded, RequestError, SchedulerError
from scheduler.records import kinds, store
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas import project_bytes
from scheduler.records.quotas.quota_table import BACKUP_BYTES, COUNTED, RECORD_BYTES
from scheduler.records.tables import BACKUP_USAGE, SERVERS, SNAPSHOTS, TASKS, VOLUMES
from scheduler.records.types import PoolRecord, TaskState

KINDS: Final[Mapping[str, type[Any]]] = {kind.quota.name: kind.record for kind in kinds.KINDS if kind.quota}
"""The records that each quota counts."""
NEAR_SHARE: Final = 0.9
_RELEASED_REFUSALS: Final = {
    "certificates": (SchedulerError, "project {project} has {limit} certificates; delete the expired ones"),
    "subnet_pools": (RequestError, "a project has at most {limit} subnet pools"),
}
"""At these defaults, clients get another HTTP status than for a quota."""


def limits_of(connection: Connection, project: str) -> Mapping[str, int]:
    """The limits that were set for the project, by the quota's name."""
    quota = store.find(connection, NetworkQuotaRecord, project)
    return {} if quota is None else quota.limits


def record_bytes_max(connection: Connection, project: str) -> int:
    """How many bytes the project may have in the database."""
    assert RECORD_BYTES.default is not None
    return limits_of(connection, project).get(RECORD_BYTES.name, RECORD_BYTES.default)


def near_record_bytes_max(connection: Connection) -> dict[str, tuple[int, int]]:
    """The projects that have used most of their quota of bytes: how many they have, and may have."""
    limits = {each.id: each.limits.get(RECORD_BYTES.name) for each in store.all_of(connection, NetworkQuotaRecord)}
    near = {}
    for project, used in sorted(project_bytes.by_project(connection).items()):
        limit = RECORD_BYTES.default if limits.get(project) is None else limits[project]
        if limit is not None and used >= NEAR_SHARE * limit:
            near[project] = used, limit
    return near


def count(connection: Connection, project: str, kind: str) -> int:
    if kind == RECORD_BYTES.name:
        return project_bytes.used_bytes(connection, project)
    if kind == BACKUP_BYTES.name:
        query = select(func.sum(BACKUP_USAGE.c.stored_bytes)).where(BACKUP_USAGE.c.project == project)
        return int(connection.scalar(query) or 0)
    if kind == "snapshots":
        return _count_snapshots(connection, project)
    if (through := COUNTED[kind].through) is None:
        return store.count_of(connection, KINDS[kind], project=project)
    column, parents = store.TABLES[KINDS[kind]].c[through[0]], store.TABLES[kinds.BY_NAME[through[1]].record].c
    own = select(parents.id).where(parents.project == project)
    return connection.scalar(select(func.count()).where(column.in_(own))) or 0


def _count_snapshots(connection: Connection, project: str) -> int:
    """Count a project's snapshots, with those that are being taken.

    A snapshot has only a task until it is taken. One statement counts both, because the task may end meanwhile.
    """
    parts = [
        select(func.count()).where(column.in_(select(parents.c.id).where(parents.c.project == project)))
        for column, parents in ((SNAPSHOTS.c.volume_id, VOLUMES), (SNAPSHOTS.c.server_id, SERVERS))
    ]
    is_taking = TASKS.c.kind.in_(("snapshot", "volume-snapshot"))
    parts.append(
        select(func.count()).where(TASKS.c.state == TaskState.OPEN.value, TASKS.c.project == project, is_taking)
    )
    return sum(connection.execute(select(*(part.scalar_subquery() for part in parts))).one())


def check(connection: Connection, project: str, kind: str, *, added: int = 1) -> None:
    """Raise QuotaExceeded if the records that were just `added` are too many. With 0, if there is no room for another."""
    own = limits_of(connection, project).get(kind)
    if (limit := limit_in_force(connection, kind, own)) is None:
        return
    store.lock_name(connection, f"{kind} of {project}")
    used = count_in_force(connection, project, kind, own) - added
    if used + max(added, 1) > limit:
        raise _refusal(project, kind, limit, max(used, limit), is_default=own is None)


def limit_in_force(connection: Connection, kind: str, own: int | None) -> int | None:
    """A project's `own` limit, or else the default if that holds in this cluster."""
    if own is not None or (COUNTED[kind].only_on_libvirt and not _has_libvirt(connection)):
        return own
    return COUNTED[kind].default


def count_in_force(connection: Connection, project: str, kind: str, own: int | None) -> int:
    """The number of records that `limit_in_force` applies to."""
    if own is None and (column := COUNTED[kind].default_counts):
        return store.count_of(connection, KINDS[kind], project=project, **{column: True})
    return count(connection, project, kind)


def _has_libvirt(connection: Connection) -> bool:
    return any(is_own_nodes(pool.url) for pool in store.all_of(connection, PoolRecord))


def _refusal(project: str, kind: str, limit: int, used: int, *, is_default: bool) -> SchedulerError:
    if not is_default:
        message = f"project {project} has {used} of its quota of {limit} {kind}; delete one, or have the quota raised"
    elif kind in _RELEASED_REFUSALS:
        error, message = _RELEASED_REFUSALS[kind]
        return error(message.format(project=project, limit=limit))
    elif COUNTED[kind].only_on_libvirt:
        message = (
            f"a project without a quota has at most {limit} {COUNTED[kind].words} on libvirt hosts; delete one of"
            f" project {project}, or have a higher quota set"
        )
    else:
        message = f"a project has at most {limit} {COUNTED[kind].words}; delete one"
    return QuotaExceeded(message, project=project, resource=kind, limit=limit, used=used, asked=1)
