"""Every action by its name in the machines, and what the end of a task means for the records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from sqlalchemy import Connection

from scheduler.lifecycle import server_volumes
from scheduler.lifecycle.actions import (
    adopt,
    adopt_vm,
    backups,
    changes,
    drain,
    failover,
    hardware,
    level,
    move,
    networks,
    pool_check,
    resize,
    restore,
    servers,
    volume_move,
    volume_revert,
    volume_upload,
    volumes,
)
from scheduler.lifecycle.backups import recovery
from scheduler.lifecycle.clones import steps as clones
from scheduler.lifecycle.task_data import CaptureData
from scheduler.lifecycle.tools import Job, Outcome
from scheduler.records import store
from scheduler.records.networks import NetworkRecord, NetworkState
from scheduler.records.types import (
    ImageRecord,
    ImageState,
    ServerRecord,
    ServerState,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)

Action = Callable[[Job], Awaitable[Outcome]]

ACTIONS: Final[Mapping[str, Action]] = {
    action.__name__: action
    for action in (
        servers.claim_server,
        servers.create_server,
        servers.attach_volumes,
        servers.start_server,
        servers.destroy_server,
        servers.release_server,
        servers.forget_server,
        servers.power_server,
        servers.await_turn,
        servers.start_again,
        servers.snapshot_server,
        servers.revert_server,
        servers.delete_snapshot,
        servers.freeze_disk,
        servers.export_image,
        servers.thaw_disk,
        resize.claim_size,
        resize.stop_for_resize,
        resize.resize_server,
        resize.restore_size,
        resize.trim_claim,
        changes.rename_server,
        changes.eject_iso,
        *hardware.ACTIONS,
        changes.halt_server,
        changes.start_if_it_ran,
        changes.discard_prepared,
        changes.prepare_root,
        changes.swap_root,
        changes.configure_rebuilt,
        changes.prepare_rescue,
        changes.enter_rescue,
        changes.leave_rescue,
        move.claim_target,
        move.move_server,
        move.settle_move,
        move.abort_move,
        move.declare_dead,
        move.restart_server,
        volumes.claim_volume,
        volumes.create_volume,
        volumes.delete_disk,
        volumes.release_volume,
        volumes.forget_volume,
        volumes.attach_volume,
        volumes.detach_volume,
        volumes.extend_volume,
        volumes.snapshot_volume,
        networks.add_card,
        networks.remove_card,
        networks.create_vlan,
        networks.delete_vlan,
        drain.plan_drain,
        drain.await_moves,
        level.plan_level,
        adopt.adopt_server,
        adopt.adopt_volume,
        adopt.claim_adopted,
        *adopt_vm.ACTIONS,
        *backups.ACTIONS,
        *failover.ACTIONS,
        *pool_check.ACTIONS,
        *recovery.ACTIONS,
        *restore.ACTIONS,
        *volume_move.ACTIONS,
        *volume_revert.ACTIONS,
        *volume_upload.ACTIONS,
    )
}


FAULT_AFTER: Final = 3
"""Attempts of one stage after which its trouble is written down beside what it is about: one or two may pass."""


def note(connection: Connection, task: TaskRecord) -> None:
    """What has become of a task, in the record that it is about: a failed build is a server in error, what fails otherwise
    or keeps failing is that record's fault, and what succeeds ends the fault."""
    if task.state is not TaskState.OPEN:
        store.change(connection, ServerRecord, task.subject, updated_s=task.finished_s)
        if clones.is_clone(task):
            clones.note_end(connection, task)
    if task.state is TaskState.FAILED:
        _note_failure(connection, task)
    elif task.state is TaskState.DONE:
        if task.kind == "build":
            server_volumes.finish(connection, task.subject)
        _set_fault(connection, task.subject, "")
    elif task.attempt >= FAULT_AFTER:
        _set_fault(connection, task.subject, task.error)


def _note_failure(connection: Connection, task: TaskRecord) -> None:
    if task.kind == "build":
        if store.count_of(connection, ServerRecord, id=task.subject, state=ServerState.DELETING):
            return  # the deletion removes what the build has made
        store.change(connection, ServerRecord, task.subject, state=ServerState.ERROR, fault=task.error)
        servers.free_volumes(connection, task.subject)
        return
    if task.kind == "volume-create":
        store.change(connection, VolumeRecord, task.subject, state=VolumeState.ERROR, fault=task.error)
        return
    if task.kind == "network-delete":
        store.change(connection, NetworkRecord, task.subject, state=NetworkState.ACTIVE)
        return
    if task.kind == "capture":
        store.change(connection, ImageRecord, CaptureData.of(task.data).image, state=ImageState.ERROR, fault=task.error)
        return
    if task.kind == "volume-upload":
        volume_upload.note_failure(connection, task)
    if task.kind in ("attach", "detach"):
        volume = store.find(connection, VolumeRecord, task.subject)
        if volume is not None:
            state = VolumeState.IN_USE if volume.server_id else VolumeState.AVAILABLE
            store.change(connection, VolumeRecord, task.subject, state=state)
    _set_fault(connection, task.subject, task.error)


def _set_fault(connection: Connection, subject: str, fault: str) -> None:
    """Of a server or volume; hosts and zones that are emptied have none."""
    if (server := store.find(connection, ServerRecord, subject)) is not None:
        if server.fault != fault:
            store.change(connection, ServerRecord, subject, fault=fault)
    elif (volume := store.find(connection, VolumeRecord, subject)) is not None and volume.fault != fault:
        store.change(connection, VolumeRecord, subject, fault=fault)
