"""The tasks that take a server's snapshot, revert to it and delete it."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from scheduler.drivers.capabilities import revert_verbs
from scheduler.drivers.hypervisor import (
    PowerAction,
    VmFacts,
)
from scheduler.lifecycle.actions.networks import put_nics
from scheduler.lifecycle.actions.servers import apply_size, read_server, state_change
from scheduler.lifecycle.observed.changes import STATES
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.types import (
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    TaskState,
)
from scheduler.tasks.machine import Event, step
from scheduler.tasks.task_data.storage import NewSnapshotData, RevertData, SnapshotData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome


async def snapshot_server(job: Job) -> Outcome:
    server, _, _ = await read_server(job)
    data = job.data(NewSnapshotData)
    await job.tools.pools.hypervisor(server.pool_id).snapshot_server(server.id, data.snapshot, data.name)
    record = SnapshotRecord(
        data.snapshot, data.name, server.id, "", server.disk_bytes, server.pool_id, job.tools.now_s()
    )
    return Outcome(changes=[lambda connection: store.add(connection, record)])


async def revert_server(job: Job) -> Outcome:
    """Bring its disks back; it is stopped afterwards, or runs again if it ran.

    The task records that the disks are back before the guest starts, so that no repetition undoes what the guest writes.
    """
    server, _, _ = await read_server(job)
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    data = job.data(RevertData)
    if not data.reverted and data.cards is None:
        return Outcome(Event.ARRIVED, data=replace(data, cards=await _macs_of(job, server)))
    if not data.reverted:
        if (verbs := revert_verbs(hypervisor)) is None:
            await hypervisor.revert_server(server.id, data.snapshot)
        else:
            await verbs.revert(server.id, data.snapshot, lambda: job.tools.database.transact(job.fenced))
        returned = tuple(sorted({*await _macs_of(job, server)} - {*(data.cards or ())}))
        return Outcome(Event.ARRIVED, data=replace(data, reverted=True, returned=returned))
    await _put_nics_after_revert(job, server, data)
    # The pool has brought back the snapshot's name and size, too.
    await hypervisor.set_name(server.id, server.name)
    await apply_size(job, server)
    held, _ = await job.holds(server.id)
    if not data.start or held is None or held.host is None:
        return Outcome(changes=[state_change(server.id, ServerState.STOPPED)])
    vm: VmFacts = await hypervisor.power(server.id, PowerAction.START, held.host.host_id)
    return Outcome(changes=[state_change(server.id, STATES[vm.power])])


async def _macs_of(job: Job, server: ServerRecord) -> tuple[str, ...]:
    vm = await job.tools.pools.hypervisor(server.pool_id).find_server(server.id)
    return () if vm is None else tuple(mac for mac, _ in vm.cards)


async def _put_nics_after_revert(job: Job, server: ServerRecord, revert: RevertData) -> None:
    """Give a reverted VM the NICs that the server has now.

    The snapshot's NICs may be on networks that the server has left, with addresses that others have by now.
    """
    await put_nics(job.tools, server.id, server.pool_id)
    if revert.cards is None:
        return
    own = await job.tools.database.transact(lambda c: ports.ports_of(c, server.id))
    for mac in sorted({*await _macs_of(job, server)} - {*revert.cards, *(port.mac for port in own)}):
        if revert.returned is None or mac in revert.returned:
            await put_nics(job.tools, server.id, server.pool_id, remove=mac)


async def finish_failed_revert(job: Job, server: ServerRecord) -> None:
    """Put a server's NICs right if its last revert failed, which may have left the snapshot's NICs.

    Call it before a start.
    """
    earlier = await job.tools.database.transact(lambda c: store.all_of(c, TaskRecord, subject=server.id))
    reverts = [task for task in earlier if task.kind == "revert"]
    if reverts and reverts[-1].state is TaskState.FAILED:
        await _put_nics_after_revert(job, server, RevertData.of(reverts[-1].data))


async def delete_snapshot(job: Job) -> Outcome:
    snapshot_id = job.data(SnapshotData).snapshot
    snapshot = await job.tools.database.transact(lambda c: store.find(c, SnapshotRecord, snapshot_id))
    if snapshot is not None:
        hypervisor = job.tools.pools.hypervisor(snapshot.pool_id)
        if snapshot.server_id:
            await hypervisor.delete_server_snapshot(snapshot_id)
        else:
            await hypervisor.delete_disk(snapshot_id)
    return Outcome(changes=[lambda connection: store.remove(connection, SnapshotRecord, snapshot_id)])


KINDS: Final = (
    TaskKind("snapshot", "snapshot server", NewSnapshotData, destructive=False).with_stages(do=step(snapshot_server)),
    # One stage that runs twice, because earlier releases know no second one: for the disks, and then for the rest.
    TaskKind("revert", "revert server", RevertData, destructive=True, delays_start=True).with_stages(
        do=step(revert_server).after(Event.ARRIVED, "do")
    ),
    TaskKind("snapshot-delete", "delete snapshot", SnapshotData, destructive=True).with_stages(
        do=step(delete_snapshot, attempts_max=None)
    ),
)
