"""Resets the status of servers, volumes, snapshots and backups.

Problem: Nova and Cinder write whatever status an administrator names. Here states decide. A failed server loses its claim
and is replaced by its stack, and an available volume can be attached, overwritten and deleted.

Idea: a bad status is only a mark beside the real state. Clients see it, and a marked volume, snapshot or backup is not
used for anything new. A good status removes the mark, and is accepted only if it is true.

Invariant: a reset changes no attachment, claim or task. It changes a state only if the resource was lost, and its pool
shows it again.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, TypeVar

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.errors import RequestError
from scheduler.lifecycle.backups.notes import notes_of, volume_backup
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.observed.reconcile import owner_lost
from scheduler.records import store
from scheduler.records.types import MARKED_FAILED, ServerRecord, ServerState, SnapshotRecord, VolumeRecord, VolumeState
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupState
from scheduler.requests.base import InProject
from scheduler.requests.resets import ResetServer, ResetVolume, ResetVolumeBackup, ResetVolumeSnapshot
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import Busy, TransactionContext, WrongStateForThis

R = TypeVar("R", ServerRecord, VolumeRecord)

_SNAPSHOT_MARKS: Final = ("error", "error_deleting", "creating", "deleting")
_VOLUME_MARKS: Final = (*_SNAPSHOT_MARKS, "attaching", "detaching", "maintenance", "reserved")


def _mark(context: Context, status: str, good: tuple[str, ...], marks: tuple[str, ...]) -> str:
    """The mark that a status asks for; empty for a good one."""
    context.require_operator("reset a status")
    if status not in (*good, *marks):
        raise RequestError(f"the status {short(status)!r} is not one of {', '.join((*good, *marks))}")
    return status if status in marks else ""


async def _pool_if_lost(
    context: Context, kind: type[R], request: InProject[None], *, wanted: bool
) -> tuple[R, PoolInventory | None]:
    """The record, and a fresh inventory of its pool if the record is lost and `wanted` back."""
    record = await context.read(lambda c: references.owned(c, kind, request.name, request.project))
    if not (wanted and owner_lost(record) and record.pool_id):
        return record, None
    return record, await context.tools.pools.poll(record.pool_id, fresh=True)


def _locked(transaction: TransactionContext, seen: R, pool: PoolInventory | None) -> R:
    """The record now. An inventory counts only for the record that it was read for."""
    record = store.get(transaction.connection, type(seen), seen.id, lock=True)
    if pool is not None and record != seen:
        raise Busy(f"{store.NOUNS[type(seen)]} {seen.name} has changed meanwhile; try again")
    return record


@handles(ResetServer)
async def reset_server(request: ResetServer, context: Context) -> None:
    context.require_operator("reset a status")
    seen, pool = await _pool_if_lost(context, ServerRecord, request, wanted=not request.failed)

    def reset(transaction: TransactionContext) -> None:
        server, connection = _locked(transaction, seen, pool), transaction.connection
        if request.failed:
            if server.state is not ServerState.ERROR:
                store.change(connection, ServerRecord, server.id, fault=MARKED_FAILED)
        elif server.fault == MARKED_FAILED and server.state is not ServerState.ERROR:
            store.change(connection, ServerRecord, server.id, fault="")
        else:
            transaction.not_busy("server", server.name, server.id)
            if server.state is ServerState.ERROR:
                store.change(connection, ServerRecord, server.id, state=_found(transaction, server, pool), fault="")

    await context.request(reset)


def _found(transaction: TransactionContext, server: ServerRecord, pool: PoolInventory | None) -> ServerState:
    """The state of a failed server's VM. WrongStateForThis unless it has exactly one, without another's volumes."""
    vms = [vm for vm in (pool.vms if pool else ()) if vm.server_id == server.id and not vm.snapshot_id]
    if len(vms) != 1 or vms[0].unfinished:
        raise WrongStateForThis(f"server {server.name} has no usable VM ({server.fault}); delete it")
    for disk in vms[0].disks:
        volume = store.find(transaction.connection, VolumeRecord, disk.disk_id)
        if volume is not None and volume.server_id != server.id:
            raise WrongStateForThis(
                f"the VM of server {server.name} holds volume {volume.name}, which is not attached to it; "
                "see `ringstead reconcile`"
            )
    return STATES[vms[0].power]


@handles(ResetVolume)
async def reset_volume(request: ResetVolume, context: Context) -> None:
    mark = _mark(context, request.status, ("available", "in-use"), _VOLUME_MARKS)
    seen, pool = await _pool_if_lost(context, VolumeRecord, request, wanted=not mark)

    def reset(transaction: TransactionContext) -> None:
        volume, connection = _locked(transaction, seen, pool), transaction.connection
        if mark:
            store.change(connection, VolumeRecord, volume.id, marked_status=mark, updated_s=transaction.now_s)
            return
        transaction.not_busy("volume", volume.name, volume.id)
        state = VolumeState.IN_USE if volume.server_id else VolumeState.AVAILABLE
        if state.value != request.status:
            fact = f"attached to server {volume.server_id}; detach it" if volume.server_id else "not attached"
            raise WrongStateForThis(f"a reset changes no attachment, and volume {volume.name} is {fact}")
        if volume.state is not state and not (pool and _is_back(volume, pool)):
            raise WrongStateForThis(
                f"volume {volume.name} is {volume.state.value}, and has no usable disk; see `ringstead volume show`"
            )
        cleared = {"marked_status": "", "fault": "", "reserved": False, "reserved_for": ""}
        store.change(connection, VolumeRecord, volume.id, state=state, **cleared, updated_s=transaction.now_s)

    await context.request(reset)


def _is_back(volume: VolumeRecord, pool: PoolInventory) -> bool:
    """Whether the pool has the volume's whole disk, in no VM but that of the recorded server."""
    disks = [disk for disk in pool.disks if disk.disk_id == volume.id]
    holders = [vm for vm in pool.vms if not vm.snapshot_id and any(each.disk_id == volume.id for each in vm.disks)]
    is_whole = len(disks) == 1 and not disks[0].unfinished
    return is_whole and all(volume.server_id and vm.server_id == volume.server_id for vm in holders)


@handles(ResetVolumeSnapshot)
async def reset_volume_snapshot(request: ResetVolumeSnapshot, context: Context) -> None:
    mark = _mark(context, request.status, ("available",), _SNAPSHOT_MARKS)

    def reset(transaction: TransactionContext) -> None:
        snapshot, _ = references.volume_snapshot(transaction.connection, request.name, request.project)
        store.change(
            transaction.connection, SnapshotRecord, snapshot.id, marked_status=mark, updated_s=transaction.now_s
        )

    await context.request(reset)


@handles(ResetVolumeBackup)
async def reset_volume_backup(request: ResetVolumeBackup, context: Context) -> None:
    mark = _mark(context, request.status, ("available",), ("error",))

    def reset(transaction: TransactionContext) -> None:
        connection = transaction.connection
        backup = volume_backup(connection, request.name, request.project)
        if not mark and backup.state is not BackupState.AVAILABLE:
            raise WrongStateForThis(
                f"backup {backup.name} is {backup.state.value}; only a whole backup can be available"
            )
        if not store.change(connection, BackupNotesRecord, backup.id, marked_status=mark) and mark:
            store.add(connection, replace(notes_of(connection, backup), marked_status=mark))

    await context.request(reset)
