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
from scheduler.stacks.types.compute.steps import GIB, entries, known, run
from scheduler.stacks.types.lookups import ask_patiently, finish, or_none, resolve
from scheduler.transactions.references import IdInUse

OLDER, NEWER = "block_device_mapping", "block_device_mapping_v2"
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
    """The positions of the devices that claim to be the boot disk."""
    if properties[OLDER]:
        return [index for index, each in entries(properties, OLDER) if is_root_device(str(each["device_name"]))]
    devices = entries(properties, NEWER)
    unset = [index for index, each in devices if each["boot_index"] is None and not properties["image"]]
    return [index for index, each in devices if each["boot_index"] == 0] or unset[:1]


def validate(properties: Values) -> None:
    """Raises BadProperty."""
    if known(properties[OLDER]) and known(properties[NEWER]):
        raise BadProperty(f"a server takes {OLDER} or {NEWER}: remove one", OLDER)
    name, boots = OLDER if properties[OLDER] else NEWER, boot_indexes(properties)
    for index, each in entries(properties, name):
        if len(sources := [key for key in _SOURCES if known(each.get(key))]) > 1:
            raise BadProperty(f"a block device has one source: remove {' or '.join(sources)}", name, index)
        if not any(each.get(key) for key in (*_SOURCES, "volume_size")):
            raise BadProperty("this block device has no source: add volume_id, snapshot_id or volume_size", name, index)
    if len(boots) + bool(name == NEWER and known(properties["image"])) > 1:
        raise BadProperty("a server boots from its image or from one volume: remove the others", name, boots[-1])
    if not boots and not properties["image"] and not first_unknown(properties[name]):
        raise BadProperty("a server needs something to boot from: add `image`, or a volume with boot_index 0")


async def block_devices(cloud: Cloud, properties: Values) -> list[BlockDevice]:
    """In a plan, those with an unknown source are left out. Raises BadProperty."""
    boots, devices = boot_indexes(properties), []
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
    zones = [each for each in await cloud.ask(ListZones()) if not zone or zone_label(zone) == zone_label(each.zone)]
    if others := {Traits(disk_prefix=prefix).disk_bus for each in zones for prefix in each.disk_prefixes} - {bus}:
        raise BadProperty(f"the host chooses the bus, and may choose {min(others)}: remove disk_bus", NEWER, index)


async def build(step: Step, wanted: NewServer) -> None:
    """Create the server. Volumes that were placed before it may lie apart; then they come to it before it starts."""
    if not step.data.get("brings_volumes"):
        try:
            await _create(step, wanted)
        except ServiceError as error:
            if error.kind is not ErrorKind.CAPACITY or not any(each.volume for each in wanted.block_devices):
                raise
            await step.save(brings_volumes=True)
        else:
            return
    for boot in (each for each in wanted.block_devices if each.volume and each.boot and wanted.zone):
        volume = await steps.idle_volume(step, boot.volume)
        is_movable = not (volume.record.zone or volume.server or volume.record.sr_id == RING_SR)
        if is_movable and zone_label(volume.zone) != zone_label(wanted.zone):
            await run(step, MoveVolume(boot.volume, step.project, zone=wanted.zone))
    later = [each for each in wanted.block_devices if each.volume and not each.boot]
    first = [each for each in wanted.block_devices if each not in later]
    await _create(step, replace(wanted, block_devices=first, stopped=True))
    for each in later:
        await steps.attach(step, each.volume, step.id, each.delete_with_server)
    if (await steps.idle_server(step, step.id)).record.state is ServerState.STOPPED:
        await run(step, SwitchServer(step.id, step.project, PowerAction.START))


async def _create(step: Step, wanted: NewServer) -> None:
    """A rollback uses the id again. That is refused until the controller has seen the old VM leave its pool."""
    await finish(step, (await ask_patiently(step, CreateServer(wanted), IdInUse)).task_id)


def released(resource: Resource) -> list[BlockDevice]:
    return [BlockDevice(**each) for each in resource.data.get("released", ())]


async def release(step: Step, successor: Values) -> None:
    """Let go of the volumes that the successor names."""
    wanted = {each.volume for each in await block_devices(step, successor)} - {""}
    if not wanted:
        return
    server = await or_none(steps.idle_server(step, step.id))
    held = (
        [
            BlockDevice(each.id, boot=each.id == server.record.disk_id, delete_with_server=each.delete_with_server)
            for each in sorted(server.volumes, key=lambda volume: volume.device)
        ]
        if server
        else []
    )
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
            await run(step, SwitchServer(step.id, step.project, PowerAction.SHUT_DOWN, or_hard=True))
        await run(step, DeleteServer(step.id, step.project, keep_volumes=tuple(each.volume for each in held)))
    for each in leaving:
        await steps.detach(step, each.volume, step.id)


def protected(resource: Resource) -> tuple[str, ...]:
    """The volumes whose own deletion policy outranks `delete_on_termination`."""
    return tuple(filter(resource.is_protected, resource.data.get("borrowed", ())))


async def doomed(resource: Resource) -> list[VolumeRecord]:
    """The volumes that go with the server: attached ones, and released ones that no other server has got."""
    server = await or_none(steps.show_server(resource, resource.id))
    held = server.volumes if server else ()
    found = [each for each in held if each.delete_with_server]
    for each in released(resource):
        if each.delete_with_server and each.volume not in resource.data["handed_over"]:
            volume = await or_none(resource.ask(ShowVolume(each.volume, resource.project)))
            found += [volume.record] if volume and not volume.server and not volume.snapshots else []
    spared = protected(resource) if resource.data.get("is_built") else resource.data.get("borrowed", ())
    return [each for each in found if each.id not in spared]


async def delete(step: Step) -> None:
    """Delete the server, and wait for the volumes that go with it."""
    has_predecessor = step.predecessor_id and step.predecessor_id == step.data.get("predecessor")
    is_undone = step.is_rollback or has_predecessor or not step.data.get("is_built")
    kept, volumes = tuple(step.data.get("borrowed", ()) if is_undone else protected(step)), await doomed(step)
    await or_none(run(step, DeleteServer(step.id, step.project, keep_volumes=kept)))
    for volume in (each for each in volumes if each.id not in kept):
        if not volume.server_id:
            await or_none(step.ask(DeleteVolume(volume.id, step.project, with_snapshots=False)))
        await or_none(steps.idle_volume(step, volume.id))
