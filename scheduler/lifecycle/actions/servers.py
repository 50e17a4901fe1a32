"""What the actions on servers share.

A server's claim says where it is. Its record only repeats that for users.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.drivers.changes import can_change, change_verbs
from scheduler.drivers.hypervisor import (
    DiskFacts,
    Gone,
    HostFacts,
    PoolInventory,
    VmFacts,
    WrongState,
)
from scheduler.lifecycle.servers import flavor_disks
from scheduler.pools.links import MIB
from scheduler.records import store
from scheduler.records.disk_ids import FlavorDisk
from scheduler.records.infrastructure.aggregates import AggregateRecord, aggregate_tags
from scheduler.records.types import (
    GroupRecord,
    ServerRecord,
    ServerState,
    VolumeRecord,
)
from scheduler.tasks.tools import Change, Job


async def read_server(job: Job) -> tuple[ServerRecord, list[VolumeRecord], GroupRecord | None]:
    """The server that the task is about, its volumes and its group. Gone."""

    def read(connection: Connection) -> tuple[ServerRecord | None, list[VolumeRecord], GroupRecord | None]:
        server = store.find(connection, ServerRecord, job.task.subject)
        if server is None:
            return None, [], None
        volumes = store.all_of(connection, VolumeRecord, server_id=server.id)
        group = store.find(connection, GroupRecord, server.group_id) if server.group_id else None
        return server, volumes, group

    server, volumes, group = await job.tools.database.look_up(read)
    if server is None:
        raise Gone(f"server {job.task.subject} has no record")
    return server, volumes, group


def state_change(server_id: str, state: ServerState, *, shelved: bool = False) -> Change:
    """Return the change that records a server's new state, and clears its fault."""
    return lambda connection: store.change(connection, ServerRecord, server_id, state=state, fault="", shelved=shelved)


def assert_identified(inventory: PoolInventory, *ids: str) -> None:
    """Raise WrongState while something in the pool may be what is about to be removed, or a copy of it.

    An earlier version made such a thing, and it has to be identified first.
    """
    things: list[VmFacts | DiskFacts] = [*inventory.vms, *inventory.disks]
    claimants = [each for each in things if each.unnamed and each.copy_of in ids]
    if claimants:
        where = ", ".join(f"{each.uuid} ({each.name})" for each in claimants)
        raise WrongState(
            f"pool {inventory.name}: {where} may be the original or a copy; name the one to delete: `ringstead server "
            "adopt NAME VM`, `ringstead volume adopt NAME DISK`"
        )


async def has_traits(job: Job, host: HostFacts, server: ServerRecord) -> bool:
    """Whether the host has the traits and the aggregates that the server asks for, and no trait that it forbids."""
    aggregates = await job.tools.database.transact(lambda c: store.all_of(c, AggregateRecord))
    tags, options = host.tags | aggregate_tags(host.uuid, aggregates), server.options
    return {*options.required_traits, *options.required_tags} <= tags and tags.isdisjoint(options.forbidden_traits)


async def apply_size(job: Job, server: ServerRecord, *, erase: Collection[FlavorDisk] = ()) -> None:
    """Give a halted server's VM the memory, vCPUs and disks of this record. For `erase`, see `flavor_disks.provide`."""
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    if can_change(hypervisor):
        await change_verbs(hypervisor).resize(server.id, server.memory_mib * MIB, server.vcpus)
    await flavor_disks.provide(job, server, erase=erase)
    for disk in (await job.tools.pools.poll(server.pool_id, fresh=True)).disks:
        if disk.disk_id == server.disk_id and disk.size_bytes < server.disk_bytes:
            await hypervisor.resize_disk(server.disk_id, server.disk_bytes)


__getattr__ = renamed_in(__name__)
