"""A server with the names of what its record refers to, as answers show it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from sqlalchemy import Connection, Table, select

from scheduler.answers.servers import ServerDetails
from scheduler.drivers.fencing import fencing_verbs
from scheduler.drivers.hypervisor import HostFacts, Refused
from scheduler.drivers.stalls import Stall
from scheduler.drivers.virtual_hardware import hardware_verbs
from scheduler.pools.links import PoolLink
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.tables import FIRST_BOOTS, GROUPS, HOSTS, IMAGES
from scheduler.records.types import (
    GroupRecord,
    HostRecord,
    ImageRecord,
    ServerRecord,
    ServerState,
    TaskRecord,
    TaskState,
    VolumeRecord,
)
from scheduler.tasks import tasks


def server_details(connection: Connection, server: ServerRecord) -> ServerDetails:
    host = store.find(connection, HostRecord, server.host_id) if server.host_id else None
    zones = RecordedZones(connection, server.host_id)
    image = store.find(connection, ImageRecord, server.image_id) if server.image_id else None
    group = store.find(connection, GroupRecord, server.group_id) if server.group_id else None
    told = store.find(connection, FirstBootRecord, server.id)
    return ServerDetails(
        server,
        zone=zones.of_host(server.pool_id, server.host_id),
        host="" if host is None else host.name,
        pool=zones.pool_name(server.pool_id),
        image="" if image is None else image.name,
        group="" if group is None else group.name,
        volumes=tuple(store.all_of(connection, VolumeRecord, server_id=server.id)),
        task=tasks.open_task(connection, server.id),
        hostname="" if told is None else told.hostname,
        key_pairs=() if told is None else told.key_pairs,
    )


def details_of_servers(connection: Connection, servers: Iterable[ServerRecord]) -> list[ServerDetails]:
    """The details of many servers, with one query a table."""
    zones = RecordedZones(connection)
    hosts, images, groups = (_names(connection, table) for table in (HOSTS, IMAGES, GROUPS))
    oldest = {task.subject: task for task in reversed(store.all_of(connection, TaskRecord, state=TaskState.OPEN))}
    boots = connection.execute(select(FIRST_BOOTS.c.id, FIRST_BOOTS.c.hostname, FIRST_BOOTS.c.key_pairs))
    told = {key: (hostname, tuple(key_pairs)) for key, hostname, key_pairs in boots}
    volumes: dict[str, list[VolumeRecord]] = {}
    for volume in store.all_of(connection, VolumeRecord):
        volumes.setdefault(volume.server_id, []).append(volume)

    def details(server: ServerRecord) -> ServerDetails:
        hostname, key_pairs = told.get(server.id, ("", ()))
        return ServerDetails(
            server,
            zone=zones.of_host(server.pool_id, server.host_id),
            host=hosts.get(server.host_id, ""),
            pool=zones.pool_name(server.pool_id),
            image=images.get(server.image_id, ""),
            group=groups.get(server.group_id, ""),
            volumes=tuple(volumes.get(server.id, ())),
            task=oldest.get(server.id),
            hostname=hostname,
            key_pairs=key_pairs,
        )

    return [details(server) for server in servers]


def _names(connection: Connection, table: Table) -> dict[str, str]:
    return {row.id: row.name for row in connection.execute(select(table.c.id, table.c.name))}


def with_silence(details: ServerDetails, links: Mapping[str, PoolLink]) -> ServerDetails:
    """The details, saying whether its host answers, and its VM is there and runs."""
    silence, stall = silence_of(details.record, links), stall_of(details.record, links)
    return replace(details, silence=silence, stall=stall and stall.without_names()) if silence or stall else details


def silence_of(server: ServerRecord, links: Mapping[str, PoolLink]) -> str:
    """See `ServerDetails.silence`."""
    link = links.get(server.pool_id)
    if link is not None and server.id in link.missing:
        return "VM missing"
    if link is not None and server.id in link.missing_disks:
        return "disk missing"
    if link is None or server.state not in (ServerState.ACTIVE, ServerState.PAUSED):
        return ""
    if link.problem:
        return "pool down"
    hosts = () if link.inventory is None else link.inventory.hosts
    down = next((host for host in hosts if host.uuid == server.host_id and not host.live), None)
    return "" if down is None else down_state(link, down)


def stall_of(server: ServerRecord, links: Mapping[str, PoolLink]) -> Stall | None:
    """See `ServerDetails.stall`."""
    link = links.get(server.pool_id)
    return link.stalls.get(server.id) if link is not None and server.state is ServerState.ACTIVE else None


def machine_type_of(server: ServerRecord, links: Mapping[str, PoolLink]) -> str:
    """See `ServerDetails.machine_type`."""
    link = links.get(server.pool_id)
    vms = link.inventory.vms if link is not None and link.inventory is not None else ()
    return next((vm.machine_type for vm in vms if vm.uuid == server.vm_uuid), "")


async def has_outdated_secure_boot(server: ServerRecord, links: Mapping[str, PoolLink]) -> bool:
    """See `ServerDetails.outdated_secure_boot`."""
    if (link := links.get(server.pool_id)) is None:
        return False
    try:
        return await hardware_verbs(link.hypervisor).has_outdated_secure_boot(server.id)
    except Refused:  # other pools keep their own certificates
        return False


def down_state(link: PoolLink, host: HostFacts) -> str:
    """A down host's state: `unverified`; `dead`; or, in a pool that needs fencing, `silent` and then `fenced`."""
    if host.unverified:
        return "unverified"
    return "fenced" if host.fenced else "silent" if fencing_verbs(link.hypervisor) else "dead"
