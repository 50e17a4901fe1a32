"""EC2's volumes and their snapshots."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.cloud import GIB, finish, gibibytes, zone_label
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.instances import INSTANCES, attachment, device_name, root_attachment, shows_root_disk
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import LISTING, ROOT_TAG, Ec2Resource, ec2_id, repeatable_id, tag_set, wanted_tags
from ringstead.api.volume.storage import find_type, stored_type
from scheduler.answers.storage import VolumeDetails
from scheduler.drivers.replication import RING
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.pools.safety.encryption import Encrypted
from scheduler.records.types import SnapshotRecord, VolumeRecord, VolumeState
from scheduler.requests import volumes
from scheduler.requests.servers import ListServers, SummarizeServers
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.storage import SnapshotData
from scheduler.transactions.display_names import displayed

PLAIN_TYPE: Final = "standard"
"""The type name of volumes without a type."""
_ALIKE: Final = {"multiAttachEnabled": False}
_ATTACHMENTS: Final = {"attach": "attaching", "detach": "detaching"}

actions = Actions()


async def _load(call: Call) -> list[tuple[VolumeRecord | ServerSummary, Json]]:
    """A root disk comes as its server."""
    servers = await call.ask(SummarizeServers(call.project))
    shown = [each for each in servers if shows_root_disk(each)]
    encrypted = await _with_encrypted_root(call) if shown else set()
    roots = [(each, _root_view(each, is_encrypted=each.record.id in encrypted)) for each in shown]
    return [*roots, *((each.record, _view(each)) for each in await call.ask(volumes.ListVolumes(call.project)))]


async def _with_encrypted_root(call: Call) -> set[str]:
    """Return the ids of the project's servers whose first disk is encrypted."""
    servers = (each for each in await call.ask(ListServers(call.project)) if each.disk_safety)
    return {each.record.id for each in servers if each.disk_safety[0].encrypted is Encrypted.YES}


async def _named(call: Call, given: Fields) -> tuple[VolumeRecord, Json]:
    record, view = await VOLUMES.find(call, given.text("VolumeId"))
    if isinstance(record, ServerSummary):
        message = f"{view['volumeId']} is a root disk: only its tags can be changed; CreateImage copies it"
        raise ApiError(400, message, "UnsupportedOperation")
    return record, view


def _root_view(server: ServerSummary, *, is_encrypted: bool) -> Json:
    record = server.record
    tags = {key.removeprefix(ROOT_TAG): value for key, value in record.metadata.items() if key.startswith(ROOT_TAG)}
    del tags[""]
    place = {"instanceId": ec2_id("i", record.id), "device": server.traits.root_device}
    return {
        "encrypted": is_encrypted,
        **_ALIKE,
        "volumeId": ec2_id("vol", record.disk_id),
        "size": gibibytes(record.disk_bytes),
        "status": "in-use",
        "availabilityZone": zone_label(server.zone),
        "createTime": time_z(record.created_s),
        "volumeType": RING if record.options.storage == RING else PLAIN_TYPE,
        "snapshotId": "",
        "attachmentSet": [root_attachment(server) | place],
        "tagSet": tag_set(tags),
    }


def _view(volume: VolumeDetails) -> Json:
    record = volume.record
    work = volume.task.kind.removeprefix("volume-") if volume.task else ""
    return {
        "volumeId": ec2_id("vol", record.id),
        "size": gibibytes(record.size_bytes),
        "status": record.state.value,
        "availabilityZone": zone_label(volume.zone or record.zone),
        "createTime": time_z(record.created_s),
        "volumeType": record.type or PLAIN_TYPE,
        "snapshotId": ec2_id("snap", record.source_snapshot_id),
        "encrypted": volume.is_encrypted,
        **_ALIKE,
        "attachmentSet": [_attachment(record, _ATTACHMENTS.get(work, "attached"))] if record.server_id else [],
        "tagSet": tag_set(record.metadata, displayed(record)),
    }


def _attachment(record: VolumeRecord, status: str) -> Json:
    return {**attachment(record, status), "instanceId": ec2_id("i", record.server_id), "device": device_name(record)}


async def _load_snapshots(call: Call) -> list[tuple[SnapshotRecord, Json]]:
    found = await call.ask(volumes.ListVolumes(call.project))
    return [(snapshot, _snapshot_view(volume, snapshot)) for volume in found for snapshot in volume.snapshots]


def _snapshot_view(volume: VolumeDetails, record: SnapshotRecord) -> Json:
    is_pending = volume.task is not None and Uses.of(volume.task.data).snapshot == record.id
    return {
        "snapshotId": ec2_id("snap", record.id),
        "volumeId": ec2_id("vol", record.volume_id),
        "status": "pending" if is_pending else "completed",
        "startTime": time_z(record.created_s),
        "ownerId": volume.record.project,
        "volumeSize": gibibytes(record.size_bytes),
        "description": record.description,
        "encrypted": volume.is_encrypted and record.id not in volume.plain_snapshot_ids,
        "tagSet": tag_set(record.metadata, displayed(record)),
    }


_SHARED_FILTERS: Final = {
    "encrypted": "encrypted",
    "snapshot-id": "snapshotId",
    "status": "status",
    "volume-id": "volumeId",
}
_FILTERS: Final = {
    **_SHARED_FILTERS,
    "attachment.delete-on-termination": "attachmentSet.deleteOnTermination",
    "attachment.device": "attachmentSet.device",
    "attachment.instance-id": "attachmentSet.instanceId",
    "attachment.status": "attachmentSet.status",
    "availability-zone": "availabilityZone",
    "size": "size",
    "volume-type": "volumeType",
}
VOLUMES: Final = Ec2Resource("InvalidVolume.NotFound", "volumeId", _FILTERS, _load)
SNAPSHOTS: Final = Ec2Resource("InvalidSnapshot.NotFound", "snapshotId", _SHARED_FILTERS, _load_snapshots)


@actions.add("DescribeVolumes", Rule.READER, f"{LISTING} VolumeId")
async def _describe(call: Call, given: Fields) -> Json:
    return await VOLUMES.describe(call, given, "volumeSet", VolumeId="volumeId")


@actions.add("DescribeSnapshots", Rule.READER, f"{LISTING} SnapshotId", Owner=["self"])
async def _describe_snapshots(call: Call, given: Fields) -> Json:
    return await SNAPSHOTS.describe(call, given, "snapshotSet", SnapshotId="snapshotId")


async def wanted_type(call: Call, given: Fields) -> str:
    name = given.text("VolumeType", "")
    return "" if name in ("", PLAIN_TYPE) else stored_type((await find_type(call, name))["name"])


async def wanted_snapshot(call: Call, given: Fields) -> str:
    """Return the ID of the named snapshot's record; empty if none is named."""
    return (await SNAPSHOTS.find(call, given.text("SnapshotId")))[0].id if "SnapshotId" in given else ""


def _notes(given: Fields, resource_type: str) -> Notes:
    tags = wanted_tags(given, resource_type)
    return Notes(tags.get("Name", ""), given.text("Description", ""), Labels(metadata=tags))


@actions.add(
    "CreateVolume",
    Rule.MEMBER,
    "AvailabilityZone Size SnapshotId VolumeType TagSpecification ClientToken",
    Encrypted="false",
    MultiAttachEnabled="false",
)
async def _create(call: Call, given: Fields) -> Json:
    snapshot = await wanted_snapshot(call, given)
    wanted = volumes.CreateVolume(
        "",
        call.project,
        given.integer("Size", 0 if snapshot else None, minimum=1) * GIB,
        zone=given.text("AvailabilityZone", ""),
        type=await wanted_type(call, given),
        id=repeatable_id(call, given),
        snapshot=snapshot,
        notes=_notes(given, "volume"),
    )
    return _view((await call.ask(wanted)).volume)


@actions.add("DeleteVolume", Rule.MEMBER, "VolumeId")
async def _delete(call: Call, given: Fields) -> Json:
    """Delete a detached volume. At AWS snapshots outlive their volume. Here they can't, so a volume that has some stays."""
    record, view = await _named(call, given)
    if record.server_id:
        raise ApiError(400, f"{view['volumeId']} is attached; detach it first", "VolumeInUse")
    await call.ask(volumes.DeleteVolume(record.id, call.project, with_snapshots=False))
    return {}


@actions.add("AttachVolume", Rule.MEMBER, "VolumeId InstanceId Device")
async def _attach(call: Call, given: Fields) -> Json:
    record, _ = await _named(call, given)
    server, view = await INSTANCES.find(call, given.text("InstanceId"))
    work = await call.ask(
        volumes.AttachVolume(
            record.id, call.project, server.record.id, bring=True, device_alias=given.text("Device", "")
        )
    )
    await finish(call, work.task_id, call.project)
    record = (await call.ask(volumes.ShowVolume(record.id, call.project))).record
    status = "attached" if record.state is VolumeState.IN_USE else "attaching"
    return {**_attachment(record, status), "instanceId": view["instanceId"]}


@actions.add("DetachVolume", Rule.MEMBER, "VolumeId InstanceId Device", Force="false")
async def _detach(call: Call, given: Fields) -> Json:
    record, _ = await _named(call, given)
    answer = _attachment(record, "detaching")
    if given.text("InstanceId", answer["instanceId"]) != answer["instanceId"]:
        raise ApiError(400, "the volume is not attached to that instance", "InvalidAttachment.NotFound")
    if record.server_id and given.text("Device", "") not in ("", answer["device"]):
        raise ApiError(400, f"the volume is attached as {answer['device']}", "InvalidAttachment.NotFound")
    await finish(call, (await call.ask(volumes.DetachVolume(record.id, call.project))).task_id, call.project)
    return answer


@actions.add("ModifyVolume", Rule.MEMBER, "VolumeId Size")
async def _modify(call: Call, given: Fields) -> Json:
    record, before = await _named(call, given)
    size = given.integer("Size", minimum=1)
    await finish(
        call, (await call.ask(volumes.ExtendVolume(record.id, call.project, size * GIB))).task_id, call.project
    )
    state = "modifying" if (await call.ask(volumes.ShowVolume(record.id, call.project))).task else "completed"
    sizes = {"originalSize": before["size"], "targetSize": size, "targetVolumeType": before["volumeType"]}
    return {"volumeModification": {"volumeId": before["volumeId"], "modificationState": state, **sizes}}


@actions.add("CreateSnapshot", Rule.MEMBER, "VolumeId Description TagSpecification")
async def _create_snapshot(call: Call, given: Fields) -> Json:
    record, _ = await _named(call, given)
    work = await call.ask(volumes.SnapshotVolume(record.id, call.project, "", _notes(given, "snapshot")))
    await finish(call, work.task_id, call.project)
    assert work.volume.task is not None
    snapshot_id = ec2_id("snap", SnapshotData.of(work.volume.task.data).snapshot)
    made = (view for _, view in await _load_snapshots(call) if view["snapshotId"] == snapshot_id)
    return next(made, {"snapshotId": snapshot_id, "status": "pending"})


@actions.add("DeleteSnapshot", Rule.MEMBER, "SnapshotId")
async def _delete_snapshot(call: Call, given: Fields) -> Json:
    record, _ = await SNAPSHOTS.find(call, given.text("SnapshotId"))
    work = await call.ask(volumes.DeleteVolumeSnapshot(record.volume_id, call.project, record.id))
    await finish(call, work.task_id, call.project)
    return {}
