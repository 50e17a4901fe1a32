"""Actions on servers: claiming, building, starting, destroying, power, snapshots.

Each looks first for what is there: it may be the second time that it is performed, by another controller, with the first one
cut off at any point. Where a server is, its claim says; the record repeats it for people.
"""

from __future__ import annotations

import contextlib
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, cast

import trio
from sqlalchemy import Connection

from scheduler.drivers.capabilities import revert_verbs
from scheduler.drivers.changes import can_change, change_verbs
from scheduler.drivers.fencing import is_lost_host
from scheduler.drivers.hypervisor import (
    DiskFacts,
    DiskSpec,
    Gone,
    HostFacts,
    Hypervisor,
    ImageFormat,
    NextHost,
    NextSr,
    NicSpec,
    PoolInventory,
    PowerAction,
    Refused,
    ServerSpec,
    TryAgain,
    Unreachable,
    VmFacts,
    WrongState,
)
from scheduler.drivers.stalls import Ending
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import NoValidHost, RequestError
from scheduler.first_boot.guest import GuestInterface
from scheduler.first_boot.servers import drive_spec, forget_first_boot, guest_of
from scheduler.lifecycle import from_image, server_volumes, tasks
from scheduler.lifecycle.actions.backups import part_of
from scheduler.lifecycle.actions.drive import refresh_drive
from scheduler.lifecycle.actions.networks import match_cards, put_cards, read_ports_to_build, unfit_for
from scheduler.lifecycle.backups.restores import restored_image
from scheduler.lifecycle.clones import steps as clones
from scheduler.lifecycle.hardware_choice import (
    check_upgraded,
    combined,
    firmware_for,
    host_for_image,
    hosts_without_hardware,
)
from scheduler.lifecycle.machine import MACHINES, Event
from scheduler.lifecycle.networking.hosts import offering as hosts_offering
from scheduler.lifecycle.observed.adoption import identified
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.offloading import claim_host, release_host
from scheduler.lifecycle.pools import MIB
from scheduler.lifecycle.requests import request_of
from scheduler.lifecycle.storage_choice import storage_of_copy
from scheduler.lifecycle.task_data import (
    BuildData,
    CaptureData,
    DeleteData,
    NewSnapshotData,
    PowerData,
    RevertData,
    SnapshotData,
    StopData,
)
from scheduler.lifecycle.tools import Job, Outcome, mac_of
from scheduler.lifecycle.volume_limits import apply_limits
from scheduler.networks import ports
from scheduler.networks.guest_services import read_services
from scheduler.placement.request import ServerRequest
from scheduler.records import store
from scheduler.records.aggregates import AggregateRecord, aggregate_tags
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import (
    GroupRecord,
    ImageRecord,
    ImageState,
    ServerOptions,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskData,
    TaskRecord,
    TaskState,
    VolumeRecord,
    VolumeState,
)

TURN_S_MAX = 30.0
"""A restart then gives its worker up for a while, because an earlier one may need it."""
TURN_POLL_S: Final = 0.5
GRACE_S: Final = 120.0
"""How long a guest has to obey, if its power may be cut after that."""
_HARD: Final = {PowerAction.SHUT_DOWN: PowerAction.CUT, PowerAction.REBOOT: PowerAction.RESET}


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


# -------------------------------------------------------------------------------------------------------------- building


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
        request = request_of(server, volumes, group, excluded=excluded, hosts=offering, copied=copied)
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
    """On a host that has its image's hardware, if one has room."""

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
    image = await from_image.read_image(job, server.image_id) if server.image_id else None
    pool_id = job.task.data.pool
    managed = await job.tools.database.look_up(lambda connection: read_ports_to_build(connection, server.id))
    nics = _unmanaged_nics(job, server, pool_id, held.host.host_id, has_ports=bool(managed))
    images, srs = job.tools.images, {share.disk_id: share.sr_id for share in held.disks}
    srs.update({volume.id: volume.sr_id for volume in volumes})
    root = from_image.root_disk(images, server, image, srs[server.disk_id])
    cloned = clones.sources(job.task)
    further = clones.data_disks(server, srs) if image is None else from_image.data_disks(images, server, image, srs)
    if image is None and not cloned:
        root = replace(root, image=await restored_image(job))
    services = await job.tools.database.look_up(read_services) if managed else None
    interfaces = [GuestInterface(nic.mac) for nic in nics] + [port.guest_interface(services) for port in managed]
    guest = await job.tools.database.look_up(lambda c: guest_of(c, server, interfaces, secrets=job.tools.secrets))
    drive = () if guest is None else (drive_spec(server, guest, root.sr),)
    claims = [held, *[(await job.holds(volume.id))[0] for volume in volumes]]
    copies = {share.disk_id: share.copies_for_new_disk for claim in claims if claim for share in claim.disks}

    def with_copies(disk: DiskSpec) -> DiskSpec:
        """A disk without a claim lies beside the root disk."""
        disk = replace(disk, copy_of=cloned.get(disk.disk_id, disk.copy_of))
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
        disks=tuple(map(with_copies, (*further, *drive))),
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
        await put_cards(job.tools, server.id, pool_id)
    # Without volumes the attach stage is skipped, because even an empty stage writes a task mark to the pool.
    event = Event.OK if volumes else Event.ARRIVED
    fields = {"vm_uuid": vm.uuid, "firmware": firmware, "options": replace(server.options, hardware=hardware)}
    outcome = Outcome(event, changes=[lambda c: store.change(c, ServerRecord, server.id, **fields)])
    if why_unfit(host, _wished_hardware(job, server)):
        notice = "its host lacks some of the hardware that its image asks for; `ringstead server show` says what it has"
        return replace(outcome, data=TaskData(notices=(*job.task.data.notices, notice)))
    return outcome


async def _new_disk(job: Job, volume: VolumeRecord) -> DiskSpec:
    if not volume.image_id:
        return DiskSpec(volume.id, volume.name, volume.size_bytes, volume.sr_id, copy_of=volume.source_snapshot_id)
    image = await from_image.read_image(job, volume.image_id)
    return from_image.disk_from(job.tools.images, image, volume.id, volume.name, volume.sr_id, volume.size_bytes)


def _unmanaged_nics(job: Job, server: ServerRecord, pool_id: str, host: str, *, has_ports: bool) -> tuple[NicSpec, ...]:
    """The card of a server without ports: on the pool's network that it names, or on the first. A restore lists its own."""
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
    """The volumes that the server was asked with."""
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
    return Outcome(changes=[_state(server.id, state)])


def _state(server_id: str, state: ServerState, *, shelved: bool = False) -> Any:
    return lambda connection: store.change(connection, ServerRecord, server_id, state=state, fault="", shelved=shelved)


# ------------------------------------------------------------------------------------------------------------ destroying


async def destroy_server(job: Job) -> Outcome:
    """Remove whatever any pool that the server has to do with holds of it."""
    server = await job.tools.database.transact(lambda c: store.find(c, ServerRecord, job.task.subject))
    hypervisors = await pools_of(job)
    if server is not None and not server.vm_uuid:
        for hypervisor in hypervisors:
            assert_identified(await hypervisor.inventory(fresh=True), server.id, server.disk_id)
    elif server is not None and job.task.kind == "delete" and not job.data(DeleteData).vm:
        for hypervisor in hypervisors:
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
    """Only a volume that is seen in the VM goes with it, because the records may be older than its detachment.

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


def assert_identified(inventory: PoolInventory, *ids: str) -> None:
    """WrongState as long as something in the pool may be what is about to be removed, or a copy of it: an earlier version
    made it, and it has to be identified first."""
    things: list[VmFacts | DiskFacts] = [*inventory.vms, *inventory.disks]
    claimants = [each for each in things if each.unnamed and each.copy_of in ids]
    if claimants:
        where = ", ".join(f"{each.uuid} ({each.name})" for each in claimants)
        raise WrongState(
            f"pool {inventory.name}: {where} may be the original or a copy; name the one to delete: `ringstead server "
            "adopt NAME VM`, `ringstead volume adopt NAME DISK`"
        )


async def pools_of(job: Job) -> list[Hypervisor]:
    """The pools that may hold something of the server: those of its claims, and the one that its record names."""
    held, target = await job.holds(job.task.subject)
    server = await job.tools.database.transact(lambda c: store.find(c, ServerRecord, job.task.subject))
    ids = [job.task.data.pool, "" if server is None else server.pool_id]
    hosts = [claim.host.host_id for claim in (held, target) if claim is not None and claim.host is not None]
    ids.extend(job.tools.pools.pool_of_host(host) for host in hosts)
    return [job.tools.pools.hypervisor(pool_id) for pool_id in dict.fromkeys(ids) if pool_id]


async def release_server(job: Job) -> Outcome:
    """Let go of all that it holds."""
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
    """Volumes of a server that is no more are attached to nothing. Those that its build was to create are gone."""
    for volume in server_volumes.unfinished_of(connection, server_id):
        store.remove(connection, VolumeRecord, volume.id)
    for volume in store.all_of(connection, VolumeRecord, server_id=server_id):
        store.change(
            connection,
            VolumeRecord,
            volume.id,
            server_id="",
            device="",
            state=VolumeState.AVAILABLE,
            delete_with_server=False,
        )


# ------------------------------------------------------------------------------------------------- power and snapshots


async def power_server(job: Job) -> Outcome:
    """Change its power state."""
    server, _, _ = await read_server(job)
    action = job.data(PowerData).action
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        raise RequestError(f"server {server.name} has no host; `ringstead reconcile` says why")
    if action is PowerAction.START:
        await _prepare_start(job, server)
    vm = await switch(job, server, action, held.host.host_id)
    changes = [_state(server.id, STATES[vm.power], shelved=job.data(PowerData).shelve)]
    if job.data(PowerData).offload:
        await release_host(job, server)
        changes.append(lambda c: store.change(c, ServerRecord, server.id, offloaded=True))
    return Outcome(changes=changes)


async def switch(job: Job, server: ServerRecord, action: PowerAction, host: str = "") -> VmFacts:
    """If the task has `or_hard`, a guest that does not shut down or reboot in time has its power cut."""
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    if job.data(StopData).or_hard and action in _HARD:
        with trio.move_on_after(GRACE_S), contextlib.suppress(WrongState):
            try:
                return await hypervisor.power(server.id, action, host)
            except TryAgain:
                if not job.task.attempt:  # the pool may just be busy
                    raise
        action = _HARD[action]
    return await hypervisor.power(server.id, action, host)


async def await_turn(job: Job) -> Outcome:
    """Until the servers that return before this one have been started, or could not be."""
    until_s = trio.current_time() + TURN_S_MAX
    while await job.tools.database.transact(lambda c: tasks.earlier_restarts(c, job.task)):
        if trio.current_time() >= until_s:
            return Outcome(Event.AGAIN, "servers with a lower start order start first")
        await trio.sleep(TURN_POLL_S)
    return Outcome()


async def start_again(job: Job) -> Outcome:
    """Start a server that returns, where it was. A host that is still booting is waited for."""
    server, _, _ = await read_server(job)
    held, _ = await job.holds(server.id)
    if held is None or held.host is None:
        raise RequestError(f"server {server.name} has no host; `ringstead reconcile` says why")
    try:
        await _prepare_start(job, server)
        vm = await job.tools.pools.hypervisor(server.pool_id).power(server.id, PowerAction.START, held.host.host_id)
    except (NextHost, NextSr, TryAgain, Unreachable) as error:
        is_last = job.task.attempt + 1 == MACHINES[job.task.kind].stages[job.task.stage].attempts_max
        is_lost = is_lost_host(job.tools.pools.hypervisor(server.pool_id), held.host.host_id)
        if is_lost or _must_wait(job.tools.pools.seen(server.pool_id), server.id, is_last_attempt=is_last):
            return Outcome(Event.IMPOSSIBLE, str(error), changes=[_state(server.id, ServerState.ACTIVE)])
        return Outcome(Event.AGAIN, str(error))
    return Outcome(changes=[_state(server.id, STATES[vm.power])])


def _must_wait(inventory: PoolInventory, server_id: str, *, is_last_attempt: bool) -> bool:
    """Whether it stays active without a task, to be started again later: see `observed.waiting`."""
    away = {host.uuid for host in inventory.hosts if not host.live}
    failed = (vm for vm in inventory.vms if vm.server_id == server_id and vm.ending is Ending.FAILURE)
    return any(is_last_attempt or vm.stall is not None or vm.home in away for vm in failed)


async def snapshot_server(job: Job) -> Outcome:
    """Keep its disks as they are."""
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
    await _put_cards_after_revert(job, server, data)
    # The pool has brought back the snapshot's name and size, too.
    await hypervisor.set_name(server.id, server.name)
    await apply_size(job, server)
    held, _ = await job.holds(server.id)
    if not data.start or held is None or held.host is None:
        return Outcome(changes=[_state(server.id, ServerState.STOPPED)])
    vm: VmFacts = await hypervisor.power(server.id, PowerAction.START, held.host.host_id)
    return Outcome(changes=[_state(server.id, STATES[vm.power])])


async def _macs_of(job: Job, server: ServerRecord) -> tuple[str, ...]:
    vm = await job.tools.pools.hypervisor(server.pool_id).find_server(server.id)
    return () if vm is None else tuple(mac for mac, _ in vm.cards)


async def _put_cards_after_revert(job: Job, server: ServerRecord, revert: RevertData) -> None:
    """The snapshot's cards may be on networks that the server has left, with addresses that others have by now."""
    await put_cards(job.tools, server.id, server.pool_id)
    if revert.cards is None:
        return
    own = await job.tools.database.transact(lambda c: ports.ports_of(c, server.id))
    for mac in sorted({*await _macs_of(job, server)} - {*revert.cards, *(port.mac for port in own)}):
        if revert.returned is None or mac in revert.returned:
            await put_cards(job.tools, server.id, server.pool_id, remove=mac)


async def _prepare_start(job: Job, server: ServerRecord) -> None:
    held, _ = await job.holds(server.id)
    if held is not None and held.is_empty:  # its offloading was broken off, or an earlier release asked for this start
        await claim_host(job.tools, server, job.fenced)
    await _finish_failed_revert(job, server)
    await match_cards(job.tools, server.id, server.pool_id)


async def _finish_failed_revert(job: Job, server: ServerRecord) -> None:
    """Before a start: a revert that failed may have left the snapshot's cards in the VM."""
    earlier = await job.tools.database.transact(lambda c: store.all_of(c, TaskRecord, subject=server.id))
    reverts = [task for task in earlier if task.kind == "revert"]
    if reverts and reverts[-1].state is TaskState.FAILED:
        await _put_cards_after_revert(job, server, RevertData.of(reverts[-1].data))


async def has_traits(job: Job, host: HostFacts, server: ServerRecord) -> bool:
    """Whether the host has the traits and the aggregates that the server asks for, and no trait that it forbids."""
    aggregates = await job.tools.database.transact(lambda c: store.all_of(c, AggregateRecord))
    tags, options = host.tags | aggregate_tags(host.uuid, aggregates), server.options
    return {*options.required_traits, *options.required_tags} <= tags and tags.isdisjoint(options.forbidden_traits)


async def apply_size(job: Job, server: ServerRecord) -> None:
    """Give a halted server's VM the memory, vCPUs and root disk of this record."""
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    if can_change(hypervisor):
        await change_verbs(hypervisor).resize(server.id, server.memory_mib * MIB, server.vcpus)
    for disk in (await job.tools.pools.look(server.pool_id, fresh=True)).disks:
        if disk.disk_id == server.disk_id and disk.size_bytes < server.disk_bytes:
            await hypervisor.resize_disk(server.disk_id, server.disk_bytes)


async def delete_snapshot(job: Job) -> Outcome:
    """A snapshot of a server or of a volume."""
    snapshot_id = job.data(SnapshotData).snapshot
    snapshot = await job.tools.database.transact(lambda c: store.find(c, SnapshotRecord, snapshot_id))
    if snapshot is not None:
        hypervisor = job.tools.pools.hypervisor(snapshot.pool_id)
        if snapshot.server_id:
            await hypervisor.delete_server_snapshot(snapshot_id)
        else:
            await hypervisor.delete_disk(snapshot_id)
    return Outcome(changes=[lambda connection: store.remove(connection, SnapshotRecord, snapshot_id)])


# ---------------------------------------------------------------------------------------------------------------- images


async def freeze_disk(job: Job) -> Outcome:
    """A snapshot of the server's disk, that can be read while the server writes on."""
    server, _, _ = await read_server(job)
    frozen = job.data(CaptureData).frozen
    await job.tools.pools.hypervisor(server.pool_id).snapshot_disk(server.disk_id, frozen, f"{server.name} image")
    return Outcome(data=TaskData(pool=server.pool_id))


async def export_image(job: Job) -> Outcome:
    """The snapshot's bytes into the object store."""
    data = job.data(CaptureData)
    hypervisor = job.tools.pools.hypervisor(data.pool)
    async with hypervisor.export_disk(data.frozen, cast("ImageFormat", data.format)) as pieces:
        size, checksum = await job.tools.images.save(data.object_name, pieces)

    def note(connection: Connection) -> None:
        values = {"state": ImageState.READY, "size_bytes": size, "checksum": checksum, "fault": ""}
        store.change(connection, ImageRecord, data.image, **values)

    return Outcome(changes=[note])


async def thaw_disk(job: Job) -> Outcome:
    """Remove the snapshot."""
    pool_id = job.task.data.pool
    if pool_id:
        await job.tools.pools.hypervisor(pool_id).delete_disk(job.data(CaptureData).frozen)
    return Outcome()
