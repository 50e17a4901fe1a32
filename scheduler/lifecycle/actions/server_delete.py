"""The task `delete`: destroy the VM, release its claims, and only then remove its records."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.capabilities import may_have_unnamed
from scheduler.drivers.hypervisor import (
    Hypervisor,
)
from scheduler.first_boot.servers import forget_first_boot
from scheduler.lifecycle.actions.servers import assert_identified, read_server
from scheduler.lifecycle.observed.adoption import identified
from scheduler.lifecycle.servers import server_volumes
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.types import (
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    VolumeRecord,
    VolumeState,
)
from scheduler.tasks.machine import DONE, Event, until_done
from scheduler.tasks.task_data.servers import DeleteData
from scheduler.tasks.task_kinds import TaskKind, always
from scheduler.tasks.tools import Job, Outcome


async def destroy_server(job: Job) -> Outcome:
    """Remove whatever any pool that the server has to do with holds of it."""
    server = await job.tools.database.transact(lambda c: store.find(c, ServerRecord, job.task.subject))
    hypervisors = await pools_of(job)
    if server is not None and not server.vm_uuid:
        for hypervisor in hypervisors:
            assert_identified(await hypervisor.inventory(fresh=True), server.id, server.disk_id)
    elif server is not None and job.task.kind == "delete" and not job.data(DeleteData).vm:
        for hypervisor in filter(may_have_unnamed, hypervisors):
            await _take_named(job, hypervisor, server)
    is_first_pass = server is not None and job.task.kind == "delete" and not job.data(DeleteData).spared
    if is_first_pass and (spared := await _spare_detached_volumes(job, hypervisors)):
        return spared
    new_volumes = await _new_volume_ids(job)
    for hypervisor in hypervisors:
        await hypervisor.destroy_server(job.task.subject)
        for volume_id in new_volumes:
            await hypervisor.delete_disk(volume_id)
    return Outcome()


async def _spare_detached_volumes(job: Job, hypervisors: list[Hypervisor]) -> Outcome | None:
    """Record that volumes which are no longer in the VM are not deleted with the server.

    Only a volume that is seen in the VM goes with it, because the records may be older than its detachment.

    The task records this before the VM is taken apart. None if no volume is to go with the server.
    """
    where, transact = {"server_id": job.task.subject, "delete_with_server": True}, job.tools.database.transact
    doomed = await transact(lambda c: store.all_of(c, VolumeRecord, state=VolumeState.IN_USE, **where))
    if not doomed:
        return None
    vms = [vm for each in hypervisors if (vm := await each.find_server(job.task.subject))]
    inside = {disk.disk_id for vm in vms for disk in vm.disks}

    def spare(connection: Connection) -> None:
        for volume in (each for each in doomed if each.id not in inside):
            store.change(connection, VolumeRecord, volume.id, delete_with_server=False)

    return Outcome(Event.ARRIVED, data=DeleteData(spared=True), changes=[spare])


async def _new_volume_ids(job: Job) -> list[str]:
    volumes = await job.tools.database.transact(lambda c: server_volumes.unfinished_of(c, job.task.subject))
    return [volume.id for volume in volumes]


async def _take_named(job: Job, hypervisor: Hypervisor, server: ServerRecord) -> None:
    """Identify the VM that an operator has named while the deletion waited, so that it goes with the server."""
    inventory = await hypervisor.inventory(fresh=True)
    for vm in inventory.vms:
        if vm.uuid == server.vm_uuid and vm.unnamed and vm.copy_of == server.id:
            _, volumes, _ = await read_server(job)
            await hypervisor.adopt_server(identified(server, vm, inventory, volumes))


async def pools_of(job: Job) -> list[Hypervisor]:
    """The pools that may hold something of the server: those of its claims, and the one that its record names."""
    held, target = await job.holds(job.task.subject)
    server = await job.tools.database.transact(lambda c: store.find(c, ServerRecord, job.task.subject))
    ids = [job.task.data.pool, "" if server is None else server.pool_id]
    hosts = [claim.host.host_id for claim in (held, target) if claim is not None and claim.host is not None]
    ids.extend(job.tools.pools.pool_of_host(host) for host in hosts)
    return [job.tools.pools.hypervisor(pool_id) for pool_id in dict.fromkeys(ids) if pool_id]


async def release_server(job: Job) -> Outcome:
    new_volumes = await _new_volume_ids(job)
    await job.tools.database.block(lambda: job.tools.claims.release([job.task.subject, *new_volumes], guard=job.fenced))
    host = job.task.data.host
    if job.task.kind == "build" and host:
        job.tools.chooser.note_failure(host)

    def note(connection: Connection) -> None:
        store.change(connection, ServerRecord, job.task.subject, host_id="", pool_id="")
        for volume_id in new_volumes:
            store.change(connection, VolumeRecord, volume_id, sr_id="", pool_id="", disk_uuid="")

    return Outcome(changes=[note])


async def forget_server(job: Job) -> Outcome:
    """Remove its records; its volumes are free again."""
    subject = job.task.subject

    def forget(connection: Connection) -> None:
        server_volumes.delete_with_server(connection, subject, job.tools.now_s())
        free_volumes(connection, subject)
        forget_first_boot(connection, subject)
        for snapshot in store.all_of(connection, SnapshotRecord, server_id=subject):
            store.remove(connection, SnapshotRecord, snapshot.id)
        store.remove(connection, ServerRecord, subject)
        ports.release_server(connection, subject)

    return Outcome(changes=[forget])


def free_volumes(connection: Connection, server_id: str) -> None:
    """Record that a deleted server's volumes are attached to nothing. Those that its build was to create are gone."""
    for volume in server_volumes.unfinished_of(connection, server_id):
        store.remove(connection, VolumeRecord, volume.id)
    for volume in store.all_of(connection, VolumeRecord, server_id=server_id):
        has_no_disk = volume.state is VolumeState.ERROR and not volume.pool_id  # its restore has failed
        store.change(
            connection,
            VolumeRecord,
            volume.id,
            server_id="",
            device="",
            state=VolumeState.ERROR if has_no_disk else VolumeState.AVAILABLE,
            delete_with_server=False,
        )


def _keep_server(connection: Connection, task: TaskRecord) -> None:
    """Record that a server which was not deleted is usable again. The next poll of its pool finds its real power state."""
    if server := store.find(connection, ServerRecord, task.subject):
        state = ServerState.STOPPED if server.pool_id else ServerState.ERROR
        store.change(connection, ServerRecord, server.id, state=state)


KINDS: Final = (
    TaskKind(
        "delete", "delete server", DeleteData, destructive=True, on_drop=_keep_server, blocks_failover=always
    ).with_stages(
        destroy=until_done(destroy_server, "deleting the VM", "release").after(Event.ARRIVED, "destroy"),
        release=until_done(release_server, "freeing capacity", "forget", changes_pool=False),
        forget=until_done(forget_server, "finishing", DONE, changes_pool=False),
    ),
)
