"""Actions that adopt any VM with its disks and NICs, and that disown a server. None of them stops the guest.

A NIC becomes a port only if the guest stays online: a network's protection needs its addresses, and security groups
let nothing in that no rule names. Other NICs stay as they are, and the task says why.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Final

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.drivers.boot_settings import firmware_of
from scheduler.drivers.capabilities import backup_verbs, disown_verbs
from scheduler.drivers.hypervisor import Adoption, HypervisorError, TryAgain, Unreachable
from scheduler.errors import RequestError, SchedulerError
from scheduler.first_boot.read_back import read_guest
from scheduler.first_boot.servers import FirstBoot, first_boot_with, put_first_boot
from scheduler.lifecycle.actions.server_delete import forget_server
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.adoption.adopted_ports import in_use
from scheduler.lifecycle.backups.description import config_drive_id, vm_of
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.observed.changes import STATES
from scheduler.lifecycle.observed.repair import claim_where_it_is
from scheduler.networks import ports, xcp_limits
from scheduler.networks.operations import hosts, keeper
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.network.networks import NetworkRecord, PortRecord, Protection, SubnetRecord
from scheduler.records.types import Firmware, ServerRecord, SnapshotRecord, TaskData, VolumeRecord
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.servers import AdoptVmData
from scheduler.tasks.task_kinds import TaskKind, always
from scheduler.tasks.tools import Change, Job, Outcome
from scheduler.transactions import references

_ON_THE_BRIDGE: Final = "nothing protects it directly on the bridge; replace it with `ringstead server nic`"


async def tag_vm(job: Job) -> Outcome:
    """Mark the VM and its disks as ours."""
    server, volumes, _ = await read_server(job)
    adoption = Adoption(
        server.vm_uuid, server.id, job.data(AdoptVmData).own, {each.disk_uuid: each.id for each in volumes}
    )
    vm = await job.tools.pools.hypervisor(server.pool_id).adopt_server(adoption)
    return Outcome(
        changes=[lambda c: store.change(c, ServerRecord, server.id, state=STATES[vm.power], host_id=vm.host)]
    )


async def claim_vm(job: Job) -> Outcome:
    """The server and its volumes, where they are. Limits count them as foreign until the next poll: it is retried."""
    server, volumes, _ = await read_server(job)
    await job.tools.pools.poll(server.pool_id, fresh=True)
    for owner in (server.id, *(volume.id for volume in volumes)):
        await claim_where_it_is(job.tools, owner, fresh=False)
        if (await job.holds(owner))[0] is None:
            raise TryAgain(f"no host that answers reaches the disks of {server.name}")
    return Outcome()


async def adopt_nics(job: Job) -> Outcome:
    """Record a port for each NIC on one of Ringstead's networks, and have its host protect it."""
    server, _, _ = await read_server(job)
    nics = vm_of(server, await job.tools.pools.poll(server.pool_id)).cards
    link = job.tools.pools.links[server.pool_id]
    guest = hosts.networking(link).guests().get(server.id)
    reported = {nic.mac: nic.addresses for nic in guest.cards} if guest else {}
    known = await job.tools.database.transact(lambda c: store.all_of(c, NetworkRecord))
    networks = {facts.uuid: each for each in known for facts in hosts.candidates(link, each.pool_network)}
    ours = [(mac, networks[uuid]) for mac, uuid in nics if uuid in networks]
    unfit = {each.id: (await hosts.unfit_hosts(job.tools.pools, [each])).get(server.host_id) for _, each in ours}
    unfit |= {each.id: _ON_THE_BRIDGE for _, each in ours if hosts.is_switched(link, each)}

    def record(connection: Connection) -> list[str]:
        job.fenced(connection)
        for port in ports.ports_of(connection, server.id):
            if port.mac in dict(ours):  # of an earlier attempt; the others are from `add_switched_ports`
                ports.release_port(connection, port.id)
        notices = []
        for mac, network in ours:
            try:
                if reason := unfit[network.id]:
                    raise RequestError(reason)
                with connection.begin_nested():
                    _add_port(job, connection, server, network, mac, reported.get(mac, ()))
            except SchedulerError as error:
                notices.append(f"NIC {mac} on network {network.name} is not managed: {error}")
        if {*job.data(AdoptVmData).addresses, *job.data(AdoptVmData).groups} - in_use(connection, server.id):
            raise RequestError(
                notices[0] if notices else "that address or security group fits none of the VM's networks"
            )
        return notices

    notices = await job.tools.database.transact(record)
    has_ports = await job.tools.database.transact(lambda c: ports.ports_of(c, server.id))
    try:
        await keeper.apply_for(job.tools, [server.id] if ours or has_ports else [])
    except Unreachable as error:
        notices.append(f"protection of its NICs: {error}")
    return Outcome(data=TaskData(notices=tuple(notices)))


def _add_port(
    job: Job, connection: Connection, server: ServerRecord, network: NetworkRecord, mac: str, reported: Sequence[str]
) -> None:
    """Record a port for an adopted NIC, with its MAC, addresses and security groups. Raises SchedulerError."""
    ports.lock(connection)
    references.joinable_network(connection, network.id, server.project)
    subnets = [ip_network(each.cidr) for each in store.all_of(connection, SubnetRecord, network_id=network.id)]
    addresses = [
        each for each in job.data(AdoptVmData).addresses if any(ip_address(each) in subnet for subnet in subnets)
    ]
    if subnets and not addresses:
        addresses = [each for each in reported if not ip_address(each).is_link_local]
    if not addresses and (subnets or network.protection is not Protection.NONE):
        raise RequestError("its address is not known; disown the server and adopt it with --address")
    groups: tuple[str, ...] = ()
    if network.protection is Protection.SECURITY_GROUPS:
        groups = ports.checked_groups(connection, server.project, job.data(AdoptVmData).groups, [network])
        if not groups:
            raise RequestError("it would be cut off; disown the server and adopt it with --security-group")
    port = ports.add_port(connection, job.tools.new_id(), server, network, groups)
    store.change(connection, PortRecord, port.id, mac=mac)
    ports.allocate(connection, network, port.id, addresses, [ip_address(each).version for each in addresses])
    xcp_limits.check_ports(connection, [port])


async def adopt_boot_settings(job: Job) -> Outcome:
    """Record its firmware, and what its config drive says if it was ours before: rebuilds, rescues and backups use both."""
    server, _, _ = await read_server(job)
    firmware = vm_of(server, await job.tools.pools.poll(server.pool_id)).firmware
    if firmware is None:
        firmware = firmware_of(await backup_verbs(job.tools.pools.hypervisor(server.pool_id)).boot_settings(server.id))
    elif firmware is Firmware.BIOS:
        firmware = Firmware.DEFAULT
    changes: list[Change] = [lambda c: store.change(c, ServerRecord, server.id, firmware=firmware)]
    if config_drive_id(server) not in job.data(AdoptVmData).own.values():
        return Outcome(changes=changes)
    try:
        record = await _read_first_boot(job, server)
    except (TryAgain, Unreachable):
        raise
    except (HypervisorError, RequestError) as error:
        notice = f"its config drive could not be read ({error}); give SSH keys when you rebuild or rescue it"
        return Outcome(data=TaskData(notices=(*job.task.data.notices, notice)), changes=changes)
    return Outcome(changes=[*changes, lambda c: put_first_boot(c, record)])


async def _read_first_boot(job: Job, server: ServerRecord) -> FirstBootRecord:
    """Read a first-boot record back from the server's config drive.

    It reads a snapshot, since the guest has the drive open. Raises HypervisorError, RequestError.
    """
    from scheduler.first_boot.user_data import check_size

    hypervisor, snapshot = job.tools.pools.hypervisor(server.pool_id), scratch_id(job.task, 0)
    await hypervisor.snapshot_disk(config_drive_id(server), snapshot, f"{server.name} adoption")
    async with hypervisor.export_disk(snapshot, "raw") as pieces:
        guest = read_guest(b"".join([piece async for piece in pieces]))
    await hypervisor.delete_disk(snapshot)
    if guest is None:
        raise RequestError("it is damaged")
    check_size(guest.user_data)  # the guest has booted with it, so it is neither repaired nor refused for its content
    found = FirstBoot(guest.hostname, (), guest.public_keys)
    record = await job.tools.database.transact(lambda c: first_boot_with(c, server, found))
    return replace(record, instance_id=guest.instance_id, user_data=guest.user_data)


def _snapshots(connection: Connection, volumes: Sequence[VolumeRecord]) -> list[SnapshotRecord]:
    return [each for volume in volumes for each in store.all_of(connection, SnapshotRecord, volume_id=volume.id)]


async def disown_vm(job: Job) -> Outcome:
    """Take our marks off, release the claims, and remove the records of the server and its volumes."""
    server, volumes, _ = await read_server(job)
    snapshots = await job.tools.database.transact(lambda c: _snapshots(c, volumes))
    disk_ids = {*(each.id for each in volumes), *(each.id for each in snapshots)}
    for pool_id in {server.pool_id, *(each.pool_id for each in snapshots)}:
        await disown_verbs(job.tools.pools.hypervisor(pool_id)).disown(server.id, server.vm_uuid, disk_ids)
    owners = [server.id, *(volume.id for volume in volumes)]
    await job.tools.database.block(lambda: job.tools.claims.release(owners, guard=job.fenced))

    def forget_volumes(connection: Connection) -> None:
        for snapshot in snapshots:
            store.remove(connection, SnapshotRecord, snapshot.id)
        for volume in volumes:
            store.remove(connection, VolumeRecord, volume.id)

    return Outcome(changes=[forget_volumes, *(await forget_server(job)).changes])


KINDS: Final = (
    TaskKind("adopt-vm", "adopt VM", AdoptVmData, destructive=False).with_stages(
        tag=step(tag_vm, "registering the VM", "claim", "undo", exhausted=Event.NEXT),
        claim=step(claim_vm, "reserving capacity", "cards", "undo", exhausted=Event.NEXT),
        cards=step(adopt_nics, "registering NICs", "boot", "undo", exhausted=Event.NEXT),
        boot=step(adopt_boot_settings, "taking over boot settings", DONE, "undo", exhausted=Event.NEXT),
        undo=until_done(disown_vm, "rolling back", FAILED),
    ),
    TaskKind("disown", "disown server", TaskData, destructive=False, blocks_failover=always).with_stages(
        disown=until_done(disown_vm, "unregistering the VM", DONE)
    ),
)


__getattr__ = renamed_in(__name__)
