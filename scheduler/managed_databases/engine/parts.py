"""Creates and changes an instance's security group, port, server, volume and floating IP.

Invariant: once the volume has held data, neither it nor the server is created again, and nothing here deletes them.
"""

from __future__ import annotations

from typing import Any

from scheduler.drivers.capabilities import program_verbs
from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.managed_databases.datastores import ENGINES
from scheduler.managed_databases.engine.step import Step, Waiting
from scheduler.managed_databases.instances import free_host_name, part_name, root_bytes
from scheduler.networks.operations.notes import Notes
from scheduler.networks.ports import NewNic, WantedAddress
from scheduler.networks.rules import NewRule, meaning, new_rule
from scheduler.records import store
from scheduler.records.network.networks import Direction, Protection, RuleRecord
from scheduler.records.types import Restart, ServerState
from scheduler.requests.ports import CreatePort
from scheduler.requests.routers import CreateFloatingIp, DeleteFloatingIp
from scheduler.requests.security_groups import AddRules, CreateSecurityGroup, RemoveRule
from scheduler.requests.server_changes import RebuildServer, ResizeServer
from scheduler.requests.servers import CreateServer, SetServer, SwitchServer
from scheduler.requests.volumes import ExtendVolume
from scheduler.transactions.display_names import displayed


def _description(step: Step) -> str:
    """Return the description that marks a server, port or the like as a part of this instance."""
    return f"Part of the database instance {step.record.id}"


async def converge_access(step: Step) -> None:
    """Make the security group with its rules, the port and the floating IP agree with the instance's record.

    Raises Waiting after a change of the floating IP, so that the next pass sees the new address.
    """
    instance = step.instance
    record = step.record
    project = record.project
    name = part_name(record)
    notes = Notes(_description(step))
    is_filtered = instance.network is not None and instance.network.protection is Protection.SECURITY_GROUPS
    needs_group = is_filtered and instance.port is None
    if needs_group and instance.group is None:
        await step.ask(CreateSecurityGroup(name, project, notes, any_name=True, id=record.group_id))
    if instance.group or needs_group:
        await _converge_rules(step)
    if instance.port is None and not record.has_data:
        addresses = (WantedAddress(record.subnet_id, record.address),)
        groups = (record.group_id,) if is_filtered else ()
        await step.ask(CreatePort(name, project, record.network_id, addresses, groups, notes=notes, id=record.port_id))
    if instance.floating and not record.public_network_id:
        await step.ask(DeleteFloatingIp(record.floating_id, project, detach=True))
    elif record.public_network_id and not instance.floating:
        network = record.public_network_id
        await step.ask(CreateFloatingIp("", project, network, port=record.port_id, notes=notes, id=record.floating_id))
    else:
        return
    raise Waiting("changing its public address", pause_s=0)


async def _converge_rules(step: Step) -> None:
    """Add and remove ingress rules, so that the group admits only the allowed networks, to the database's port."""
    record = step.record
    port = ENGINES[record.engine].port
    rules = await step.read(lambda connection: store.all_of(connection, RuleRecord, group_id=record.group_id))
    present = {meaning(each): each.id for each in rules if each.direction is Direction.INGRESS}
    new = (NewRule(ports=(port, port), remote_cidr=cidr) for cidr in record.allowed)
    wanted = {meaning(new_rule("", record.group_id, each, "")): each for each in new}
    for key in present.keys() - wanted.keys():
        await step.ask(RemoveRule(record.group_id, record.project, present[key]))
    added = tuple(each for key, each in wanted.items() if key not in present)
    if added:
        await step.ask(AddRules(record.group_id, record.project, added))


async def create_server(step: Step) -> None:
    """Create the instance's server unless it exists, and return once it is built. Raises Waiting, ServiceError.

    Its volume is part of the build, so that both fit on one host.
    """
    record = step.record
    server = step.instance.server
    stage = "creating its server"
    if server is None and record.has_data:
        message = "its server has no record; see `ringstead reconcile`, or restore the instance from its backups"
        raise ServiceError(ErrorKind.CONFLICT, message)
    if server is None:
        _require_no_disk(step)
        host_name, disk_bytes = await step.read(
            lambda connection: (free_host_name(connection, record), root_bytes(connection, record.image_id))
        )
        wanted = NewServer(
            f"{displayed(record)[:252]}-db",  # Trove's clients search for the instance's whole name
            record.project,
            record.flavor,
            record.image_id,
            zone=record.zone,
            disk_bytes=disk_bytes,
            storage=record.storage,
            id=record.server_id,
            first_boot=FirstBoot(host_name),
            cards=(NewNic("", port=record.port_id),),
            block_devices=(BlockDevice(size_bytes=record.size_bytes, type=record.volume_type, id=record.volume_id),),
            description=_description(step),
            any_name=True,
        )
        await step.ask(CreateServer(wanted))
        raise Waiting(stage, pause_s=0)
    if server.state is ServerState.ERROR:
        raise ServiceError(ErrorKind.CONFLICT, f"its server has failed: {server.fault}")
    if server.state is ServerState.BUILDING:
        step.require_tasks_ended(await step.tasks(server.id), stage)
        raise Waiting(stage)
    if server.restart is not Restart.ALWAYS:
        await step.ask(SetServer(server.id, record.project, Restart.ALWAYS.value))


def _require_no_disk(step: Step) -> None:
    """Raise ServiceError if a host has the instance's volume already, and Waiting until the hosts have been listed.

    The records may be older than the hosts. A build would take over the volume, and its rollback would delete it.
    """
    for link in step.holder.tools.pools.links.values():
        if link.inventory is None and program_verbs(link.hypervisor):
            raise Waiting("waiting for the hosts", pause_s=2.0)
        if link.inventory and any(disk.disk_id == step.record.volume_id for disk in link.inventory.disks):
            message = "the hosts have its volume, but the controller's records are older; see `ringstead reconcile`"
            raise ServiceError(ErrorKind.CONFLICT, message)


async def change_server(step: Step) -> None:
    """Give the server the disk size, flavor and image of the instance's record. Raises Waiting while a task runs.

    None of these needs the guest, so each can be the remedy for one that is down.
    """
    record = step.record
    server = step.instance.server
    assert server is not None
    tasks = [each for each in await step.tasks(server.id) if each.kind in ("resize", "rebuild")]
    step.require_tasks_ended(
        [each for each in tasks if each.data.request != record.operation_id], "ending an earlier change"
    )
    await grow_volume(step)
    if record.wants_other_flavor(server):
        resize = ResizeServer(server.id, record.project, record.flavor, server.disk_bytes, or_hard=True)
        await step.run_task(server.id, "resize", resize, "changing its flavor")
    if server.image_id != record.image_id:
        rebuild = RebuildServer(server.id, record.project, record.image_id)
        await step.run_task(server.id, "rebuild", rebuild, "replacing its system disk")


async def grow_volume(step: Step) -> None:
    """Extend the volume if it is smaller than the instance's record says. Raises Waiting until that is done."""
    record = step.record
    volume = step.instance.volume
    if volume and volume.size_bytes < record.size_bytes:
        extend = ExtendVolume(volume.id, record.project, record.size_bytes)
        await step.run_task(volume.id, "extend", extend, "growing its disk")


async def reset_server(step: Step) -> None:
    """Reset the server, or resume a suspended one, unless this operation has started or reset it already."""
    if server := step.instance.server:
        action = PowerAction.RESUME if server.state is ServerState.SUSPENDED else PowerAction.RESET
        await step.run_task(server.id, "power", SwitchServer(server.id, server.project, action), "resetting its server")


async def start_server(step: Step) -> None:
    """Start the server if it is stopped, as after a failed change or a stop by an administrator."""
    server = step.instance.server
    stage = "starting its server"
    if server and server.state is ServerState.STOPPED:
        step.require_tasks_ended(await step.tasks(server.id), stage)
        await step.run_task(server.id, "power", SwitchServer(server.id, server.project, PowerAction.START), stage)


def actual_fields(step: Step) -> dict[str, Any]:
    """Return the fields of the record as the instance's parts really have them. Storing them undoes a failed change."""
    instance = step.instance
    fields: dict[str, Any] = {}
    if not instance.floating:
        fields["public_network_id"] = ""
    if instance.server:
        fields.update(flavor=instance.server.flavor, flavor_id="", image_id=instance.server.image_id)
    if instance.volume:
        fields["size_bytes"] = instance.volume.size_bytes
    return fields
