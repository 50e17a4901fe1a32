"""The pass that deletes an instance: archive the last log, remove the parts, and start the repository's retention.

Invariant: this is the only code that deletes a volume. It runs only in the state that a request for deletion sets, and
that nothing takes back. The scratch instance of a test restore sets it itself.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from scheduler.errors import ServiceError
from scheduler.managed_databases.engine import backups, parts
from scheduler.managed_databases.engine.converge import Grants, configure
from scheduler.managed_databases.engine.step import Step, Waiting, is_final
from scheduler.managed_databases.guest_protocol import JobKind, StartJob
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseBackupRecord,
    DatabaseBackupState,
    DatabaseRecord,
    DatabaseSecretsRecord,
)
from scheduler.records.types import ServerState
from scheduler.requests.base import Request
from scheduler.requests.ports import DeletePort
from scheduler.requests.routers import DeleteFloatingIp
from scheduler.requests.security_groups import DeleteSecurityGroup
from scheduler.requests.servers import DeleteServer
from scheduler.requests.volumes import DeleteVolume
from scheduler.transactions.operations import TransactionContext

SILENT_S_MAX: Final = 30.0
HUNG_S: Final = 180.0
"""A guest that is silent for so long is reset, once for each request."""
RETRY_S: Final = 30.0
_ARCHIVING: Final = "archiving its last transactions"


async def delete(step: Step, grants: Grants) -> None:
    """Do what is left of an instance's deletion, and return once its record is gone. Raises Waiting, ServiceError."""
    instance = step.instance
    record = step.record
    project = record.project
    if await _may_have_log(step):
        await _archive(step, grants)
    if instance.server:
        await step.note(loses_server=True)
    if instance.floating:
        await step.ask(DeleteFloatingIp(record.floating_id, project, detach=True))
    if instance.server:
        await _remove(step, record.server_id, "delete", DeleteServer(record.server_id, project), "deleting its server")
    if instance.volume:
        request = DeleteVolume(record.volume_id, project)
        await _remove(step, record.volume_id, "volume-delete", request, "deleting its volume")
    if instance.port:
        await step.ask(DeletePort(record.port_id, project))
    if instance.group:
        await step.ask(DeleteSecurityGroup(record.group_id, project, with_referring_rules=True))
    await step.holder.check_lease()
    await step.holder.repositories.revoke(project, record.id)
    if not record.tested_id:
        await _start_retention(step)
    await step.holder.commit(lambda transaction: _forget(transaction, record.id))


async def _may_have_log(step: Step) -> bool:
    """Tell whether the guest may hold transactions that must be archived before the deletion goes on."""
    record = step.record
    server = step.instance.server
    if server is not None:
        is_deleted = server.state is ServerState.DELETING
    else:  # that alone proves nothing: the records may be older than its build
        is_deleted = record.loses_server or bool(await step.tasks(record.server_id))
    if is_deleted or record.tested_id or record.is_forced:
        return False
    await backups.note_backups(step)
    is_volume_mounted = step.status is not None and step.status.disk_bytes > 0
    return step.record.has_data if is_volume_mounted else step.record.may_have_data


async def _archive(step: Step, grants: Grants) -> None:
    """Have the guest stop the database and archive its last log. Raises Waiting until the store has all commits.

    It starts or resets the server if that is needed.
    """
    server = step.instance.server
    if server is None or server.state is ServerState.BUILDING:
        command = "task list" if server else "reconcile"
        reason = f"the records show no finished server; see `ringstead {command}`"
        raise Waiting(_ARCHIVING, fault=_unarchived_fault(reason), pause_s=RETRY_S)
    try:
        with suppress(ServiceError):  # the disk may have room enough as it is
            await parts.grow_volume(step)
        await parts.start_server(step)
        if step.status is None and step.silent_s > HUNG_S:
            await parts.reset_server(step)
        if step.status is None and step.silent_s > SILENT_S_MAX:
            raise Waiting(_ARCHIVING, fault=_unarchived_fault(step.record.report.error))
        if step.status is not None:
            done_ids = [job.id for job in step.status.jobs if job.state == "done"]
            if step.record.operation_id not in done_ids:
                await configure(step, grants)
        job = await step.run_job(step.record.operation_id, JobKind.FINISH, _ARCHIVING)
        await step.holder.repositories.view(backups.repository_of(step), job.moment_s)
    except ServiceError as error:
        with suppress(ServiceError):
            await step.call(StartJob(step.record.operation_id, JobKind.FINISH))
        raise Waiting(_ARCHIVING, fault=_unarchived_fault(str(error)), pause_s=RETRY_S) from error


def _unarchived_fault(reason: str) -> str:
    """Return the fault of a deletion that can't archive the last log, with the way to force it."""
    return f"its last transactions are not archived: {reason}; to give them up, use `ringstead database delete --force`"


async def _remove(step: Step, subject: str, kind: str, request: Request[Any], stage: str) -> None:
    """Send the request that deletes a server or volume, unless its task is open already. Always raises Waiting.

    The deletion cancels the subject's other tasks. If it has failed before, it is repeated with pauses.
    """
    tasks = await step.tasks(subject)
    step.require_tasks_ended([each for each in tasks if each.kind == kind], stage)
    answer = await step.ask(request)
    earlier = step.own_task(tasks, kind)
    if earlier and earlier.error:
        raise Waiting(stage, fault=earlier.error, pause_s=RETRY_S)
    raise Waiting(stage, answer.task_id)


async def _start_retention(step: Step) -> None:
    """Write the time of the deletion into the repository, whose backups expire from then. Waits for agreed clocks."""
    known = step.instance.repository
    tools = step.holder.tools
    if not tools.is_time_agreed():
        fault = "the clocks of the nodes disagree"
        raise Waiting("starting the retention of its backups", fault=fault, pause_s=RETRY_S)
    recorded_s = known.description.deleted_s if known else 0.0
    try:
        await backups.store_description(step, step.instance.description(recorded_s or tools.now_s()))
    except ServiceError as error:
        if known or not is_final(error):
            raise
    if step.instance.repository:
        with suppress(ServiceError):  # the upkeep of repositories does it later
            await backups.read_moments(step.holder, step.instance.repository)


def _forget(transaction: TransactionContext, instance_id: str) -> None:
    """Remove an instance's record and secrets, and fail its unfinished named backups."""
    connection = transaction.connection
    for backup in backups.waiting_backups(connection, instance_id=instance_id):
        fault = "its instance was deleted first"
        store.change(connection, DatabaseBackupRecord, backup.id, state=DatabaseBackupState.FAILED, fault=fault)
    store.remove(connection, DatabaseSecretsRecord, instance_id)
    store.remove(connection, DatabaseRecord, instance_id)
