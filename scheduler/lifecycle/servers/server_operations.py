"""Requests that decide whether and where a server runs: power, restart policy, migration and deletion."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace
from typing import Any, Final

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import RequestError
from scheduler.placement.request import Policy
from scheduler.records import store
from scheduler.records.types import (
    GroupRecord,
    HostRecord,
    Restart,
    ServerRecord,
    ServerState,
    TaskRecord,
    VolumeRecord,
)
from scheduler.tasks import tasks
from scheduler.tasks.task_data.servers import (
    UNSHELVE,
    DeleteData,
    MoveData,
    PowerData,
    ResizeData,
    ServerSize,
    power_action,
)
from scheduler.transactions import references
from scheduler.transactions.operations import (
    Busy,
    TransactionContext,
    WrongStateForThis,
    check_not_cloned,
    check_zone,
    idle_server,
)

START_ORDER_MAX: Final = 1_000_000
POWER_STATES: Final = {
    PowerAction.START: {ServerState.STOPPED},
    PowerAction.SHUT_DOWN: {ServerState.ACTIVE},
    PowerAction.CUT: {ServerState.ACTIVE, ServerState.PAUSED, ServerState.SUSPENDED},
    PowerAction.REBOOT: {ServerState.ACTIVE},
    PowerAction.RESET: {ServerState.ACTIVE, ServerState.PAUSED},
    PowerAction.PAUSE: {ServerState.ACTIVE},
    PowerAction.UNPAUSE: {ServerState.PAUSED},
    PowerAction.SUSPEND: {ServerState.ACTIVE},
    PowerAction.RESUME: {ServerState.SUSPENDED, ServerState.PAUSED},
}
"""The states in which each action is accepted."""


def power(
    transaction: TransactionContext,
    name: str,
    project: str,
    action: PowerAction,
    *,
    or_hard: bool = False,
    stalled: Container[str] = (),
) -> tuple[ServerRecord, TaskRecord]:
    """Start, stop, reboot, pause, suspend, resume. A hard stop or reboot replaces a clean one that waits for the guest.

    `stalled` has the ids of the guests that their hosts have paused. They resume by themselves, but accept `unpause`.
    """
    server, states = (
        references.owned(transaction.connection, ServerRecord, name, project, lock=True),
        POWER_STATES[action],
    )
    if server.id in stalled and server.state is ServerState.ACTIVE:
        if action in (PowerAction.SHUT_DOWN, PowerAction.REBOOT) and not or_hard:
            raise WrongStateForThis(f"server {server.name} is paused until its disks work again; wait, or add --hard")
        if action in (PowerAction.UNPAUSE, PowerAction.RESUME):
            states = {ServerState.ACTIVE}
    if action in (PowerAction.CUT, PowerAction.RESET):
        task = tasks.open_task(transaction.connection, server.id)
        if task and not task.cancelled and power_action(task) in (PowerAction.SHUT_DOWN, PowerAction.REBOOT):
            transaction.not_locked(server)
            tasks.cancel_open(transaction.connection, server.id)
            return server, transaction.submit("power", server.id, server.project, **PowerData(action=action))
    server = idle_server(
        transaction, name, project, sorted(states, key=lambda state: state.value), rescued_too=True, cloned_too=True
    )
    if server.is_offloaded:
        return server, submit_unshelve(transaction, server, "")
    if server.state in (ServerState.STOPPED, ServerState.SUSPENDED) and action is not PowerAction.CUT:
        host = store.find(transaction.connection, HostRecord, server.host_id)
        if host is not None and host.in_node_maintenance:
            raise Busy(f"the host of server {server.name} is in maintenance; start it afterwards, or migrate it first")
    if action is PowerAction.RESUME and server.state is ServerState.PAUSED:
        action = PowerAction.UNPAUSE
    return server, transaction.submit("power", server.id, server.project, **PowerData(action=action, or_hard=or_hard))


def submit_unshelve(transaction: TransactionContext, server: ServerRecord, zone: str) -> TaskRecord:
    """Have an offloaded server placed and started. See `scheduler.lifecycle.servers.offloading`."""
    data = ResizeData(start=True, wanted=ServerSize(flavor=server.flavor), action=UNSHELVE, to_zone=zone)
    return transaction.submit("resize", server.id, server.project, **data)


def set_server(
    transaction: TransactionContext, name: str, project: str, restart: str, start_order: int | None
) -> ServerRecord:
    """Set a server's restart policy and start order; what is empty or None stays. Raises RequestError."""
    server = references.owned(transaction.connection, ServerRecord, name, project, lock=True)
    transaction.not_locked(server)
    changes: dict[str, Any] = {}
    if restart:
        if restart not in {each.value for each in Restart}:
            raise RequestError(f"restart {short(restart)!r} is not one of {', '.join(each.value for each in Restart)}")
        changes["restart"] = Restart(restart)
    if start_order is not None:
        if abs(start_order) > START_ORDER_MAX:
            raise RequestError(f"start order {start_order} is outside -{START_ORDER_MAX}..{START_ORDER_MAX}")
        changes["start_order"] = start_order
    if changes:
        store.change(transaction.connection, ServerRecord, server.id, **changes)
    return store.find(transaction.connection, ServerRecord, server.id) or server


def delete_server(
    transaction: TransactionContext, name: str, project: str, *, keep_volumes: Sequence[str] = ()
) -> tuple[ServerRecord, TaskRecord]:
    """Submit a server's deletion, after cancelling its open tasks."""
    server = references.owned(transaction.connection, ServerRecord, name, project, lock=True)
    transaction.not_locked(server)
    task = tasks.open_task(transaction.connection, server.id)
    if task is not None and task.kind == "delete":
        return server, task
    check_not_cloned(transaction.connection, server)
    for volume in store.all_of(transaction.connection, VolumeRecord, server_id=server.id) if keep_volumes else ():
        if volume.id in keep_volumes:
            store.change(transaction.connection, VolumeRecord, volume.id, delete_with_server=False)
    tasks.cancel_open(transaction.connection, server.id)
    store.change(transaction.connection, ServerRecord, server.id, state=ServerState.DELETING)
    pool = "" if task is None else task.data.pool
    return server, transaction.submit("delete", server.id, server.project, **DeleteData(pool=pool, vm=server.vm_uuid))


def migrate_server(
    transaction: TransactionContext,
    name: str,
    project: str,
    to_hosts: Sequence[str],
    to_zone: str,
    storage: str = "",
    only_volume: str = "",
) -> tuple[ServerRecord, TaskRecord]:
    """Submit a migration to one of these hosts (ids), into this zone, or to any other host. `storage` converts its disks."""
    server = idle_server(transaction, name, project, [ServerState.ACTIVE, ServerState.STOPPED])
    if server.host_id in to_hosts and len(to_hosts) == 1:
        hint = "; its disks are converted while it moves to another one" if storage else ""
        raise RequestError(f"server {server.name} is on that host already{hint}")
    zone = check_zone(transaction, to_zone)
    _check_moves_alone(transaction, server)
    runs = server.state is ServerState.ACTIVE
    data = MoveData(to_hosts=tuple(to_hosts), to_zone=zone, from_host=server.host_id, live=runs)
    data = replace(data, to_storage=transaction.checked_conversion(storage), only_volume=only_volume)
    return server, transaction.submit("migrate", server.id, server.project, **data)


def _check_moves_alone(transaction: TransactionContext, server: ServerRecord) -> None:
    """Raise RequestError if the server must share its host with others, which it is not asked to leave."""
    group = store.find(transaction.connection, GroupRecord, server.group_id) if server.group_id else None
    if group is None or group.policy != Policy.AFFINITY.value:
        return
    members = store.all_of(transaction.connection, ServerRecord, group_id=group.id)
    others = [other.name for other in members if other.id != server.id and other.host_id]
    if others:
        raise RequestError(
            f"server {server.name} must share its host with {', '.join(sorted(others)[:5])} (affinity group {group.name}); "
            "they move together when their host or zone is emptied: `ringstead host evacuate`, `zone drain`"
        )
