"""A server's block devices, and how it hands its volumes to a replacement.

Problem: a boot volume can't be detached, so a server and its replacement can't both exist if they boot from the same one.

Idea: the old server is deleted first, and keeps all its volumes. It has no disk of its own, so nothing is lost. A
rollback builds it again under its id.

The data key `released` has the volumes that it has let go, as block devices. `handed_over` has the ids of those that the
replacement takes. `borrowed` has those that existed before the server: undoing its creation must not delete them.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Final

from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.traits import Traits
from scheduler.errors import ErrorKind, ServiceError
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer, is_root_device
from scheduler.records.types import ServerState, VolumeRecord
from scheduler.requests.hosts import ListZones
from scheduler.requests.servers import CreateServer, DeleteServer, SwitchServer
from scheduler.requests.volumes import DeleteVolume, MoveVolume, ShowVolume
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, Resource, ResourceFailed, Step
from scheduler.stacks.types.compute import steps
from scheduler.stacks.types.compute.steps import GIB, entries, known
from scheduler.stacks.types.lookups import ask_with_retries, or_none, resolve, run_task, wait_for_task
from scheduler.transactions.references import IdInUse

OLDER = "block_device_mapping"
NEWER = "block_device_mapping_v2"
_SOURCES: Final = ("volume_id", "snapshot_id", "image")
_OLDER_FIELDS: Final = {
    "device_name": Property("string", "`vda` is the boot disk. The host chooses the other names.", required=True),
    "volume_id": Property("string", "An existing volume.", refers_to="cinder.volume"),
    "snapshot_id": Property("string", "The snapshot that a new volume is copied from.", refers_to="cinder.snapshot"),
    "volume_size": Property("integer", "The size of a new volume in GiB.", minimum=0),
    "delete_on_termination": Property("boolean", "Delete the volume with the server."),
}
_NEWER_FIELDS: Final = _OLDER_FIELDS | {
    "device_name": Property("string", "A wish: the host chooses the name."),
    "image": Property("string", "The image of a new volume.", old_names=("image_id",), refers_to="glance.image"),
    "boot_index": Property("integer", "0 for the boot disk. Without that and `image`, the first device boots."),
    "volume_type": Property("string", "The type of a new volume."),
    "device_type": Property("string", "The kind of device.", allowed=("disk",)),
    "disk_bus": Property("string", "It must be the bus that the hosts use."),
}
PROPERTIES: Final = {
    OLDER: Property("list", "Its volumes, in the older form.", items=Property("map", fields=_OLDER_FIELDS)),
    NEWER: Property("list", "Its volumes.", items=Property("map", fields=_NEWER_FIELDS)),
}


def boot_indexes(properties: Values) -> list[int]:
    """Return the positions of the block devices that claim to be the boot disk. Empty if the server boots an image."""
    if properties[OLDER]:
        return [index for index, each in entries(properties, OLDER) if is_root_device(str(each["device_name"]))]
    devices = entries(properties, NEWER)
    marked = [index for index, each in devices if each["boot_index"] == 0]
    if marked or properties["image"]:
        return marked
    unset = [index for index, each in devices if each["boot_index"] is None]
    return unset[:1]


def validate(properties: Values) -> None:
    """Check that each block device has one source, and that the server boots from exactly one thing. Raises BadProperty."""
    if known(properties[OLDER]) and known(properties[NEWER]):
        raise BadProperty(f"a server takes {OLDER} or {NEWER}: remove one", OLDER)
    name = OLDER if properties[OLDER] else NEWER
    boots = boot_indexes(properties)
    for index, each in entries(properties, name):
        sources = [key for key in _SOURCES if known(each.get(key))]
        if len(sources) > 1:
            raise BadProperty(f"a block device has one source: remove {' or '.join(sources)}", name, index)
        if not any(each.get(key) for key in (*_SOURCES, "volume_size")):
            raise BadProperty("this block device has no source: add volume_id, snapshot_id or volume_size", name, index)
    boot_count = len(boots)
    if name == NEWER and known(properties["image"]):
        boot_count += 1
    if boot_count > 1:
        raise BadProperty("a server boots from its image or from one volume: remove the others", name, boots[-1])
    if not boots and not properties["image"] and not first_unknown(properties[name]):
        raise BadProperty("a server needs something to boot from: add `image`, or a volume with boot_index 0")


async def block_devices(cloud: Cloud, properties: Values) -> list[BlockDevice]:
    """Return the server's block devices, with ids in place of names. Raises BadProperty.

    In a plan, those with an unknown source are left out.
    """
    boots = boot_indexes(properties)
    devices = []
    for index, each in entries(properties, OLDER if properties[OLDER] else NEWER):
        if bus := known(each.get("disk_bus")):
            await _check_bus(cloud, bus, known(properties["availability_zone"]), index)
        if first_unknown([each.get(key) for key in (*_SOURCES, "volume_size")]):
            continue
        device = BlockDevice(
            await resolve(cloud, "cinder.volume", each["volume_id"]),
            await resolve(cloud, "glance.image", each.get("image")),
            await resolve(cloud, "cinder.snapshot", each["snapshot_id"]),
            (each["volume_size"] or 0) * GIB,
            await steps.type_name(cloud, known(each.get("volume_type"))),
            boot=index in boots,
            delete_with_server=bool(each["delete_on_termination"]),
        )
        devices.append(device)
    return devices


async def _check_bus(cloud: Cloud, bus: str, zone: str | None, index: int) -> None:
    """Raise BadProperty for the device at `index` if a host of the zone, or of any zone, uses another disk bus."""
    buses: set[str] = set()
    for each in await cloud.ask(ListZones()):
        if not zone or zone_label(zone) == zone_label(each.zone):
            buses.update(Traits(disk_prefix=prefix).disk_bus for prefix in each.disk_prefixes)
    if others := buses - {bus}:
        raise BadProperty(f"the host chooses the bus, and may choose {min(others)}: remove disk_bus", NEWER, index)


async def build(step: Step, wanted: NewServer) -> None:
    """Create the server. If no host reaches all of its existing volumes, move them to it before it starts."""
    if not step.data.get("brings_volumes"):
        try:
            await _create(step, wanted)
        except ServiceError as error:
            has_existing_volumes = any(each.volume for each in wanted.block_devices)
            if error.kind is not ErrorKind.CAPACITY or not has_existing_volumes:
                raise
            await step.save(brings_volumes=True)
        else:
            return
    await _build_and_bring_volumes(step, wanted)


async def _build_and_bring_volumes(step: Step, wanted: NewServer) -> None:
    """Create the server stopped and without its existing data volumes. Attach those, which moves them, and start it."""
    for each in wanted.block_devices:
        if each.volume and each.boot and wanted.zone:
            await _move_to_zone(step, each.volume, wanted.zone)
    later = [each for each in wanted.block_devices if each.volume and not each.boot]
    first = [each for each in wanted.block_devices if each not in later]
    await _create(step, replace(wanted, block_devices=first, stopped=True))
    for each in later:
        await steps.attach(step, each.volume, step.id, each.delete_with_server)
    server = await steps.idle_server(step, step.id)
    if server.record.state is ServerState.STOPPED:
        await run_task(step, SwitchServer(step.id, step.project, PowerAction.START))


async def _move_to_zone(step: Step, volume_id: str, zone: str) -> None:
    """Move a volume to a zone, unless it has a zone of its own, is attached, or is on the ring."""
    volume = await steps.idle_volume(step, volume_id)
    is_movable = not (volume.record.zone or volume.server or volume.record.sr_id == RING_SR)
    if is_movable and zone_label(volume.zone) != zone_label(zone):
        await run_task(step, MoveVolume(volume_id, step.project, zone=zone))


async def _create(step: Step, wanted: NewServer) -> None:
    """Ask for the server, and wait until it is built.

    A rollback uses the id again. That is refused until the controller has seen the old VM leave its pool.
    """
    answer = await ask_with_retries(step, CreateServer(wanted), IdInUse)
    await wait_for_task(step, answer.task_id)


def released(resource: Resource) -> list[BlockDevice]:
    """Return the volumes that the server has let go for a replacement, as block devices."""
    return [BlockDevice(**each) for each in resource.data.get("released", ())]


async def release(step: Step, successor: Values) -> None:
    """Let go of the volumes that the replacement names. If one is the boot volume, delete the server and keep them all.

    `successor` has the replacement's properties.
    """
    wanted = {each.volume for each in await block_devices(step, successor)} - {""}
    if not wanted:
        return
    server = await or_none(steps.idle_server(step, step.id))
    held = []
    if server:
        for volume in sorted(server.volumes, key=lambda volume: volume.device):
            is_boot = volume.id == server.record.disk_id
            held.append(BlockDevice(volume.id, boot=is_boot, delete_with_server=volume.delete_with_server))
    gives_root = any(each.boot and each.volume in wanted for each in held)
    if gives_root and step.deletion_policy == "Retain":
        raise ResourceFailed("a retained server keeps its boot volume: give its replacement another one")
    if gives_root and step.deletion_policy == "Snapshot":
        await steps.back_up(step, server=step.id)
    leaving = [each for each in held if gives_root or each.volume in wanted]
    noted = [asdict(each) for each in dict.fromkeys(released(step) + leaving)]
    await step.save(released=noted, handed_over=sorted(wanted))
    if gives_root:
        if server and server.record.state is ServerState.ACTIVE:  # so that the guest writes its caches to the volume
            await run_task(step, SwitchServer(step.id, step.project, PowerAction.SHUT_DOWN, or_hard=True))
        await run_task(step, DeleteServer(step.id, step.project, keep_volumes=tuple(each.volume for each in held)))
    for each in leaving:
        await steps.detach(step, each.volume, step.id)


def protected(resource: Resource) -> tuple[str, ...]:
    """Return the ids of the volumes whose own deletion policy outranks the server's `delete_on_termination`."""
    return tuple(filter(resource.is_protected, resource.data.get("borrowed", ())))


async def volumes_to_delete(resource: Resource) -> list[VolumeRecord]:
    """Return the volumes that are deleted with the server: attached ones, and released ones that no other server has got."""
    server = await or_none(steps.show_server(resource, resource.id))
    held = server.volumes if server else ()
    found = [each for each in held if each.delete_with_server]
    for each in released(resource):
        if each.delete_with_server and each.volume not in resource.data["handed_over"]:
            volume = await or_none(resource.ask(ShowVolume(each.volume, resource.project)))
            if volume and not volume.server and not volume.snapshots:
                found.append(volume.record)
    spared = protected(resource) if resource.data.get("is_built") else resource.data.get("borrowed", ())
    return [each for each in found if each.id not in spared]


async def delete(step: Step) -> None:
    """Delete the server, and wait for the volumes that go with it."""
    has_predecessor = step.predecessor_id and step.predecessor_id == step.data.get("predecessor")
    is_undone = step.is_rollback or has_predecessor or not step.data.get("is_built")
    kept = tuple(step.data.get("borrowed", ())) if is_undone else protected(step)
    volumes = await volumes_to_delete(step)
    await or_none(run_task(step, DeleteServer(step.id, step.project, keep_volumes=kept)))
    for volume in volumes:
        if volume.id in kept:
            continue
        if not volume.server_id:
            await or_none(step.ask(DeleteVolume(volume.id, step.project, with_snapshots=False)))
        await or_none(steps.idle_volume(step, volume.id))
