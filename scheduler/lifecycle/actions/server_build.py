"""The task `build`: claim a host, create the VM, attach its volumes and start it. The rollback is a deletion."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import (
    DiskSpec,
    NicSpec,
    PoolInventory,
    PowerAction,
    Refused,
    ServerSpec,
)
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import NoValidHost
from scheduler.first_boot.guest import GuestInterface
from scheduler.first_boot.servers import drive_spec, guest_of
from scheduler.lifecycle.actions.backups import part_of
from scheduler.lifecycle.actions.drive import refresh_drive
from scheduler.lifecycle.actions.held_builds import (
    require_no_hidden_volume,
    require_no_orphaned_disk,
    require_no_unlisted_disk,
    roll_back,
)
from scheduler.lifecycle.actions.networks import put_nics, read_ports_to_build, unfit_for
from scheduler.lifecycle.actions.server_delete import free_volumes, release_server
from scheduler.lifecycle.actions.servers import read_server, state_change
from scheduler.lifecycle.backups import in_place
from scheduler.lifecycle.backups.lazy_restores import pinned_origin
from scheduler.lifecycle.backups.restores import restored_image
from scheduler.lifecycle.clones import steps as clones
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.servers import flavor_disks, from_image, server_volumes
from scheduler.lifecycle.servers.hardware_choice import (
    check_upgraded,
    combined,
    firmware_for,
    host_for_image,
    hosts_without_hardware,
)
from scheduler.lifecycle.volumes.volume_limits import apply_limits
from scheduler.networks.guest_services import read_services
from scheduler.networks.operations.hosts import offering as hosts_offering
from scheduler.placement.request import ServerRequest
from scheduler.pools.links import MIB
from scheduler.pools.placement_requests import request_of
from scheduler.pools.storage_choice import storage_of_copy
from scheduler.records import store
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import (
    ServerOptions,
    ServerRecord,
    ServerState,
    TaskData,
    TaskRecord,
    VolumeRecord,
)
from scheduler.tasks.machine import (
    BUILD_ROUNDS_MAX,
    DECIDE,
    DONE,
    Event,
    Go,
    claiming,
    on_host,
    step,
    until_done,
)
from scheduler.tasks.task_data.servers import BuildData
from scheduler.tasks.task_kinds import TaskKind, always
from scheduler.tasks.tools import Job, Outcome, mac_of


async def claim_server(job: Job) -> Outcome:
    """Choose a host and SRs and claim them, unless that was done already."""
    server, volumes, group = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None:
        unfit = (await unfit_for(job.tools, [server.id]))[server.id]
        offering = hosts_offering(job.tools.pools, server.template, server.network, server.zone, unfit)
        if only := frozenset(job.data(BuildData).only_hosts):
            offering = only & (offering or only)
            if not offering:
                raise NoValidHost("the hosts that it is bound to lack its networks or its template", {})
        excluded = job.task.data.excluded
        copied = {}
        if copies := [volume for volume in volumes if volume.source_snapshot_id or volume.source_volume_id]:
            copied = await job.tools.database.look_up(lambda c: {each.id: storage_of_copy(c, each) for each in copies})
        if (build := job.data(BuildData)).contents:
            copied = await job.tools.database.look_up(lambda c: in_place.storage_of_volumes(c, build, server.zone))
        request = request_of(server, volumes, group, excluded=excluded, hosts=offering, copied=copied)
        request = replace(request, replaces=build.replaces, failed_host_ids=frozenset(excluded))
        await _book_new(job, server, request)
        held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        return Outcome(Event.AGAIN, "the claim was released by somebody else")
    host = held.host.host_id
    pool = job.tools.pools.pool_of_host(host)

    claims = [(await job.holds(volume.id))[0] for volume in server_volumes.unfinished(volumes)]

    def note(connection: Connection) -> None:
        store.change(connection, ServerRecord, server.id, host_id=host, pool_id=pool)
        for claim in filter(None, claims):
            store.change(connection, VolumeRecord, claim.owner, sr_id=claim.disks[0].sr_id, pool_id=pool)

    data = TaskData()
    if clones.is_clone(job.task):
        data = await clones.capture(job, pool, [server.id, *(volume.id for volume in volumes)])
    return Outcome(data=replace(data, host=host, pool=pool), changes=[note])


def _wished_hardware(job: Job, server: ServerRecord) -> VirtualHardware:
    image = job.data(BuildData).image_hardware
    return PLAIN if image is PLAIN or image.is_usual else server.options.hardware.over(image.unversioned())


async def _book_new(job: Job, server: ServerRecord, request: ServerRequest) -> None:
    """Claim a host for a new server. Prefer those that have its image's hardware."""

    async def book(wanted: ServerRequest) -> None:
        await job.tools.database.block(lambda: job.tools.chooser.book(wanted, job.claim_key, guard=job.fenced))

    check_upgraded(job.tools, server.options)
    if lacking := hosts_without_hardware(job.tools.pools, ServerOptions(hardware=_wished_hardware(job, server))):
        with suppress(NoValidHost):
            return await book(replace(request, excluded_host_ids=request.excluded_host_ids.union(lacking)))
    return await book(request)


async def create_server(job: Job) -> Outcome:
    """Make the VM with its disk on the claimed host's pool, halted."""
    server, volumes, _ = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        return Outcome(Event.NEXT, f"server {server.id} has no claim")
    await require_no_hidden_volume(job)
    await require_no_orphaned_disk(job)
    is_restored, contents = job.data(BuildData).in_place, await in_place.disk_images(job)
    image = await from_image.read_image(job, server.image_id) if server.image_id and not is_restored else None
    pool_id = job.task.data.pool
    managed = await job.tools.database.look_up(lambda connection: read_ports_to_build(connection, server.id))
    nics = _unmanaged_nics(job, server, pool_id, held.host.host_id, has_ports=bool(managed))
    images, srs = job.tools.images, {share.disk_id: share.sr_id for share in held.disks}
    srs.update({volume.id: volume.sr_id for volume in volumes})
    root = from_image.root_disk(images, server, image, srs[server.disk_id])
    cloned = clones.sources(job.task)
    further = clones.data_disks(server, srs) if image is None else from_image.data_disks(images, server, image, srs)
    if image is None and not cloned and not is_restored:
        root = replace(root, image=await restored_image(job), origin=await pinned_origin(job, root.disk_id))
    services = await job.tools.database.look_up(read_services) if managed else None
    interfaces = [GuestInterface(nic.mac) for nic in nics] + [port.guest_interface(services) for port in managed]
    guest = await job.tools.database.look_up(lambda c: guest_of(c, server, interfaces, secrets=job.tools.secrets))
    drive = () if guest is None else (drive_spec(server, guest, root.sr),)
    claims = [held, *[(await job.holds(volume.id))[0] for volume in volumes]]
    await require_no_unlisted_disk(job, claims)
    copies = {share.disk_id: share.copies_for_new_disk for claim in claims if claim for share in claim.disks}

    def with_copies(disk: DiskSpec) -> DiskSpec:
        """A disk without a claim lies beside the root disk."""
        disk = replace(
            disk, copy_of=cloned.get(disk.disk_id, disk.copy_of), image=contents.get(disk.disk_id, disk.image)
        )
        return replace(disk, copies=copies.get(disk.disk_id, copies.get(server.disk_id, ())))

    cd = from_image.cd(images, server, image, root.sr)
    data, host = job.data(BuildData), host_for_image(job.tools, held.host.host_id)
    drivers = await from_image.read_image(job, data.drivers_image) if data.drivers_image else None
    drivers_cd = from_image.cd(images, server, drivers, root.sr, drivers=True)
    hardware = combined(server.options.hardware, data.image_hardware, server.firmware, host)
    firmware = firmware_for(hardware, server.firmware, installs=cd is not None)
    spec = ServerSpec(
        server.id,
        server.name,
        job.build,
        server.memory_mib * MIB,
        server.vcpus,
        with_copies(root),
        server.template,
        disks=tuple(map(with_copies, (*flavor_disks.specs(server, srs), *further, *drive))),
        cd=cd and with_copies(cd),
        hardware=replace(from_image.hardware(firmware, image), virtual=None if hardware == PLAIN else hardware),
        drivers_cd=drivers_cd and with_copies(drivers_cd),
        nics=nics,
        root_is_volume=server.boots_from_volume,
        awaits_import=bool(server.options.importing),
    )
    hypervisor = job.tools.pools.hypervisor(pool_id)
    new = server_volumes.unfinished(volumes)
    parts = len(new) + (not server.boots_from_volume) or 1
    for index, volume in enumerate(new):
        await hypervisor.create_disk(with_copies(await _new_disk(job, volume)), part_of(job.progress, index, parts))
    vm = await hypervisor.create_server(spec, held.host.host_id, part_of(job.progress, parts - 1, parts))
    if cloned:
        await clones.configure(job, server, volumes, has_drive=bool(drive))
    if managed:
        await put_nics(job.tools, server.id, pool_id)
    # Without volumes the attach stage is skipped, because even an empty stage writes a task mark to the pool.
    event = Event.OK if volumes else Event.ARRIVED
    fields = {"vm_uuid": vm.uuid, "firmware": firmware, "options": replace(server.options, hardware=hardware)}
    outcome = Outcome(event, changes=[lambda c: store.change(c, ServerRecord, server.id, **fields)])
    if why_unfit(host, _wished_hardware(job, server)):
        notice = "its host lacks some of the hardware that its image asks for; `ringstead server show` says what it has"
        return replace(outcome, data=TaskData(notices=(*job.task.data.notices, notice)))
    return outcome


async def _new_disk(job: Job, volume: VolumeRecord) -> DiskSpec:
    if job.data(BuildData).in_place:
        return DiskSpec(volume.id, volume.name, volume.size_bytes, volume.sr_id)
    if not volume.image_id:
        return DiskSpec(volume.id, volume.name, volume.size_bytes, volume.sr_id, copy_of=volume.source_snapshot_id)
    image = await from_image.read_image(job, volume.image_id)
    return from_image.disk_from(job.tools.images, image, volume.id, volume.name, volume.sr_id, volume.size_bytes)


def _unmanaged_nics(job: Job, server: ServerRecord, pool_id: str, host: str, *, has_ports: bool) -> tuple[NicSpec, ...]:
    """The NIC of a server without ports: on the pool's network that it names, or on the first. A restore lists its own."""
    pools, wanted = job.tools.pools, job.data(BuildData).plain_cards
    if wanted is None:
        wanted = () if has_ports else ((server.network, ""),)
    return tuple(
        NicSpec(network, mac or mac_of(server.id, index))
        for index, (name, mac) in enumerate(wanted)
        if (network := network_of(pools.seen(pool_id), pools.network_in(pool_id, name), host))
    )


def network_of(inventory: PoolInventory, name: str, host: str) -> str:
    """The uuid of the pool's network of that name; without a name the first that the host has an interface on. Refused."""
    networks = sorted(inventory.networks, key=lambda network: (host not in network.hosts, network.bridge, network.uuid))
    if not name:
        return next((network.uuid for network in networks if not network.network_id), "")
    for network in networks:
        if name in (network.name, network.uuid):
            return network.uuid
    raise Refused(f"pool {inventory.name} has no network {name!r}")


async def attach_volumes(job: Job) -> Outcome:
    server, volumes, _ = await read_server(job)
    hypervisor = job.tools.pools.hypervisor(job.task.data.pool)
    order = {volume_id: index for index, volume_id in enumerate(job.data(BuildData).volume_order)}
    volumes.sort(key=lambda volume: order.get(volume.id, 0))
    await apply_limits(job.tools, job.task.data.pool, [volume.id for volume in volumes])
    attached = {v.id: await hypervisor.attach_disk(server.id, v.id, read_only=bool(v.read_only)) for v in volumes}

    def note(connection: Connection) -> None:
        for volume_id, disk in attached.items():
            device = disk.device or disk.next_device
            store.change(connection, VolumeRecord, volume_id, device=device, disk_uuid=disk.disk)

    return Outcome(changes=[note])


async def start_server(job: Job) -> Outcome:
    """Start it on the host that is claimed."""
    server, _, _ = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        return Outcome(Event.NEXT, f"server {server.id} has no claim")
    if server.device_tags:  # only now does each device have its address
        await refresh_drive(job, server)
    state = ServerState.BUILDING if server.options.importing else ServerState.STOPPED
    if not job.data(BuildData).stopped:
        hypervisor = job.tools.pools.hypervisor(job.task.data.pool)
        state = STATES[(await hypervisor.power(server.id, PowerAction.START, held.host.host_id)).power]
    await clones.tidy(job)  # not earlier, because another host needs the snapshots if this one cannot start it
    return Outcome(changes=[state_change(server.id, state)])


def _describe(task: TaskRecord) -> str:
    return "create clone" if clones.is_clone(task) else ""


def _note_success(connection: Connection, task: TaskRecord) -> None:
    if clones.is_clone(task):
        clones.note_end(connection, task)
    server_volumes.finish(connection, task.subject)


def _note_failure(connection: Connection, task: TaskRecord) -> None:
    if clones.is_clone(task):
        clones.note_end(connection, task)
    if store.count_of(connection, ServerRecord, id=task.subject, state=ServerState.DELETING):
        return  # the deletion removes what the build has made
    if BuildData.of(task.data).in_place:
        in_place.note_failure(connection, task)
        return
    store.change(connection, ServerRecord, task.subject, state=ServerState.ERROR, fault=task.error)
    free_volumes(connection, task.subject)


KINDS: Final = (
    TaskKind(
        "build",
        "build server",
        BuildData,
        destructive=True,
        title="create server",
        rounds_max=BUILD_ROUNDS_MAX,
        describe=_describe,
        on_success=_note_success,
        on_failure=_note_failure,
        blocks_failover=always,
        reads_images=True,
    ).with_stages(
        claim=claiming(claim_server, "choosing a host", "create"),
        create=on_host(create_server, "creating the VM and its disk", "attach", "undo").after(Event.ARRIVED, "start"),
        attach=step(attach_volumes, "attaching volumes", "start", Go("undo", again=False), exhausted=Event.NEXT),
        start=on_host(start_server, "starting the server", DONE, "undo"),
        undo=until_done(roll_back, "rolling back", "release").after(Event.ARRIVED, "claim"),
        release=until_done(release_server, "freeing capacity", DECIDE, changes_pool=False),
    ),
)
