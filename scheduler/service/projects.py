"""The end of a project. The cloud knows projects only by name, so a later one of that name would inherit what is left."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.errors import ErrorKind, ServiceError
from scheduler.networks.operations.security_groups import delete_group
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, RepositoryRecord
from scheduler.records.applications.stacks import DeletedStackRecord
from scheduler.records.network.networks import SecurityGroupRecord
from scheduler.records.types import TaskRecord
from scheduler.records.volume.backups import BackupUsageRecord
from scheduler.requests.projects import ClearProject
from scheduler.service.compute.flavors import withdraw_flavors
from scheduler.service.image.image_members import forget_member
from scheduler.service.image.templates import forget_project
from scheduler.service.service import Context, handles
from scheduler.stacks.engine.operations import forget


@handles(ClearProject)
async def clear_project(request: ClearProject, context: Context) -> None:
    await context.controller.request(lambda transaction: _clear(request, transaction.connection))


def _clear(request: ClearProject, connection: Connection) -> None:
    owned = (kind for kind in store.NOUNS if "project" in store.TABLES[kind].c)
    kinds = [kind for kind in owned if kind not in (TaskRecord, BackupUsageRecord)]
    counts = {kind: store.count_of(connection, kind, project=request.project) for kind in kinds}
    defaults = store.count_of(connection, SecurityGroupRecord, project=request.project, name="default")
    counts[SecurityGroupRecord] -= defaults
    if counts[DatabaseRecord]:  # its parts can't be deleted by themselves
        message = (
            f"still has database instances ({counts[DatabaseRecord]}); delete them with `ringstead database delete`"
        )
        raise ServiceError(ErrorKind.CONFLICT, f"project {request.project} {message}")
    if count := counts[RepositoryRecord]:
        message = f"still has the backups of deleted database instances ({count}); they go when their retention ends"
        raise ServiceError(ErrorKind.CONFLICT, f"project {request.project} {message}")
    if left := ", ".join(f"{store.NOUNS[kind]}s ({count})" for kind, count in counts.items() if count):
        raise ServiceError(ErrorKind.CONFLICT, f"project {request.project} still has {left}; delete them first")
    forget_project(connection, request.project)
    withdraw_flavors(connection, request.project)
    forget_member(connection, request.project)
    for usage in store.all_of(connection, BackupUsageRecord, project=request.project):
        store.remove(connection, BackupUsageRecord, usage.id)
    for deleted in store.all_of(connection, DeletedStackRecord, owner=request.project):
        forget(connection, deleted.id)
    if defaults:
        delete_group(connection, "default", request.project)
