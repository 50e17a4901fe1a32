"""EC2's instances: their description, and changes of their state.

Clients wait for the state `terminated`, and a deleted server has no record. The history of claims supplies those of the last
hour.
"""

from __future__ import annotations

import base64
from collections import defaultdict
from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.cloud import finish, zone_label
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2 import interfaces
from ringstead.api.ec2.catalog import image_tags, platform
from ringstead.api.ec2.protocol import DONE, Actions, refuse_changes
from ringstead.api.ec2.resources import LISTING, ROOT_TAG, Ec2Resource, ec2_id, page, tag_set, wanted_tags
from ringstead.api.ec2.security_groups import GROUPS
from ringstead.api.volume.volumes import device_path
from scheduler.answers.servers import ServerDetails
from scheduler.drivers.hypervisor import PowerAction
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.records.types import ServerState, VolumeRecord
from scheduler.requests.guests import ShowConsoleLog, ShowUserData
from scheduler.requests.images import CaptureImage
from scheduler.requests.projects import ShowUsage
from scheduler.requests.security_groups import ChangeServerGroups
from scheduler.requests.server_changes import ResizeServer
from scheduler.requests.servers import DeleteServer, ListServers, SummarizeServers, SwitchServer
from scheduler.requests.volumes import ListVolumes, SetVolume
from scheduler.service.compute.consoles import NoSerialPort
from scheduler.transactions.display_names import displayed

TERMINATED_SHOWN_S: Final = 3600.0
CONSOLE_BYTES_MAX: Final = 64 << 10
"""As on AWS."""
_CODES: Final = {"pending": 0, "running": 16, "shutting-down": 32, "terminated": 48, "stopping": 64, "stopped": 80}
_STATES: Final = {
    ServerState.BUILDING: "pending",
    ServerState.ACTIVE: "running",
    ServerState.ERROR: "terminated",
    ServerState.DELETING: "shutting-down",
}
"""All others are stopped."""
_STARTS: Final = {ServerState.PAUSED: PowerAction.UNPAUSE, ServerState.SUSPENDED: PowerAction.RESUME}
_CHANGING: Final = {
    **{power.name: "pending" for power in (PowerAction.START, *_STARTS.values())},
    **{power.name: "stopping" for power in (PowerAction.SHUT_DOWN, PowerAction.CUT, PowerAction.SUSPEND)},
}
_FILTERS: Final = {
    "architecture": "architecture",
    "availability-zone": "placement.availabilityZone",
    "block-device-mapping.device-name": "blockDeviceMapping.deviceName",
    "block-device-mapping.volume-id": "blockDeviceMapping.ebs.volumeId",
    "dns-name": "dnsName",
    "group-id": "groupSet.groupId",
    "group-name": "groupSet.groupName",
    "image-id": "imageId",
    "instance-id": "instanceId",
    "instance-state-code": "instanceState.code",
    "instance-state-name": "instanceState.name",
    "instance-type": "instanceType",
    "instance.group-id": "groupSet.groupId",
    "instance.group-name": "groupSet.groupName",
    "ip-address": "ipAddress",
    "key-name": "keyName",
    "launch-time": "launchTime",
    "private-dns-name": "privateDnsName",
    "private-ip-address": "privateIpAddress",
    "root-device-type": "rootDeviceType",
    "subnet-id": "subnetId",
    "vpc-id": "vpcId",
    **{f"network-interface.{name}": f"networkInterfaceSet.{path}" for name, path in interfaces.FILTERS.items()},
}
_STATUS_FILTERS: Final = {
    "availability-zone": "availabilityZone",
    "instance-state-name": "instanceState.name",
    "instance-status.status": "instanceStatus.status",
    "system-status.status": "systemStatus.status",
}
_FIXED: Final = (
    "DisableApiStop", "DisableApiTermination", "EbsOptimized", "InstanceInitiatedShutdownBehavior", "SourceDestCheck"
)  # fmt: skip
_ATTRIBUTES: Final = ("InstanceType", "GroupId", "BlockDeviceMapping", *_FIXED)

actions = Actions()


async def _load(call: Call) -> list[tuple[ServerSummary, Json]]:
    servers = await call.ask(SummarizeServers(call.project))
    nics, volumes = defaultdict(list), defaultdict(list)
    for port, view in await interfaces.INTERFACES.load(call):
        nics[port.record.server_id].append(view)
    for volume in await call.ask(ListVolumes(call.project)):
        volumes[volume.record.server_id].append(volume.record)
    return [(each, _view(each, nics[each.record.id], volumes[each.record.id])) for each in servers]


async def _load_with_terminated(call: Call) -> list[tuple[ServerSummary | None, Json]]:
    found: dict[str, tuple[ServerSummary | None, Json]] = {each[0].record.id: each for each in await _load(call)}
    now_s = call.backend.clock()
    history = await call.ask(ShowUsage(now_s - TERMINATED_SHOWN_S, now_s, call.project))
    for span in {span.owner: span for span in history.spans}.values():
        if span.vcpus and span.end_s is not None:
            view = {"instanceId": ec2_id("i", span.owner), "instanceType": span.flavor}
            found.setdefault(span.owner, (None, {**view, "instanceState": _state("terminated")}))
    return list(found.values())


def _state(name: str) -> Json:
    return {"code": _CODES[name], "name": name}


def _view(server: ServerSummary, nics: list[Json], volumes: list[VolumeRecord]) -> Json:
    """Describe a server as an instance.

    Its DNS names are its addresses: Ansible's inventory skips an instance that has none.
    """
    record, instance_id = server.record, ec2_id("i", server.record.id)
    addresses = {each.floating: each.address for each in reversed(server.addresses) if "." in each.address}
    first = next(iter(nics), {})
    disks = [{"deviceName": device_name(each), "ebs": attachment(each)} for each in volumes]
    if shows_root_disk(server):
        disks.insert(0, {"deviceName": server.traits.root_device, "ebs": root_attachment(server)})
    tags = {key: value for key, value in record.metadata.items() if not key.startswith(ROOT_TAG)}
    return {
        "instanceId": instance_id,
        "imageId": ec2_id("ami", record.image_id),
        "instanceType": record.flavor,
        "instanceState": _state(_CHANGING.get(server.work) or _STATES.get(record.state, "stopped")),
        "stateReason": {"code": "Server.InternalError", "message": record.fault} if record.fault else None,
        "launchTime": time_z(record.created_s),
        "placement": {"availabilityZone": zone_label(server.zone), "tenancy": "default"},
        "keyName": next(iter(server.key_pairs), None),
        "privateIpAddress": addresses.get(False),
        "privateDnsName": addresses.get(False, ""),
        "ipAddress": addresses.get(True),
        "dnsName": addresses.get(True, ""),
        "vpcId": first.get("vpcId"),
        "subnetId": first.get("subnetId"),
        "sourceDestCheck": first.get("sourceDestCheck", True),
        "networkInterfaceSet": [interfaces.in_instance(each) for each in nics],
        "groupSet": list({group["groupId"]: group for each in nics for group in each["groupSet"]}.values()),
        "blockDeviceMapping": disks,
        "ebsOptimized": False,
        "monitoring": {"state": "disabled"},
        "tagSet": tag_set(tags, "" if record.name == instance_id else displayed(record)),
        **platform(server.traits),
    }


def device_name(volume: VolumeRecord) -> str | None:
    """What the client that attached it calls it, or else the guest."""
    return volume.device_alias or device_path(volume)


def attachment(volume: VolumeRecord, status: str = "attached") -> Json:
    """What both an instance and its volume say of it."""
    return {"volumeId": ec2_id("vol", volume.id), "status": status, "deleteOnTermination": volume.delete_with_server}


def shows_root_disk(server: ServerSummary) -> bool:
    """A root disk is no volume. It is shown as one if its launch gave it tags, which would else not read back."""
    return ROOT_TAG in server.record.metadata and not server.record.boots_from_volume


def root_attachment(server: ServerSummary) -> Json:
    return {"volumeId": ec2_id("vol", server.record.disk_id), "status": "attached", "deleteOnTermination": True}


INSTANCES: Final = Ec2Resource("InvalidInstanceID.NotFound", "instanceId", _FILTERS, _load)
_RECENT: Final = Ec2Resource(INSTANCES.missing, INSTANCES.key, _FILTERS, _load_with_terminated)


def reservation(call: Call, views: list[Json]) -> Json:
    """Named after its first instance."""
    return {"reservationId": "r" + views[0]["instanceId"][1:], "ownerId": call.project, "instancesSet": views}


@actions.add("DescribeInstances", Rule.READER, f"{LISTING} InstanceId")
async def _describe(call: Call, given: Fields) -> Json:
    found = await _RECENT.describe(call, given, "reservationSet", InstanceId="instanceId")
    return {**found, "reservationSet": [reservation(call, [view]) for view in found["reservationSet"]]}


def _fixed_attributes(server: ServerSummary, view: Json) -> Json:
    """Return the attributes of an instance that this API can't change."""
    return {
        **dict.fromkeys(("disableApiTermination", "disableApiStop"), bool(server.record.locked_by)),
        **{name: view[name] for name in ("ebsOptimized", "sourceDestCheck")},
        "instanceInitiatedShutdownBehavior": "stop",
    }


@actions.add("DescribeInstanceAttribute", Rule.READER, "InstanceId Attribute")
async def _describe_attribute(call: Call, given: Fields) -> Json:
    server, view = await INSTANCES.find(call, given.text("InstanceId"))
    values = _fixed_attributes(server, view) | {name: view[name] for name in ("instanceType", "rootDeviceName")}
    name = given.choice("Attribute", (*values, "groupSet", "blockDeviceMapping", "userData"))
    if name == "userData":
        values[name] = base64.b64encode(await call.ask(ShowUserData(server.record.id, call.project))).decode() or None
    return {"instanceId": view["instanceId"], name: {"value": values[name]} if name in values else view[name]}


@actions.add("DescribeInstanceStatus", Rule.READER, f"{LISTING} InstanceId IncludeAllInstances")
async def _describe_status(call: Call, given: Fields) -> Json:
    found = await _load(call)
    details = {each.record.id: each for each in await call.ask(ListServers(call.project))}
    views = {
        view["instanceId"]: _status(view, details[server.record.id])
        for server, view in INSTANCES.chosen(found, given.texts("InstanceId")) or found
        if server.record.id in details
        if view["instanceState"]["name"] == "running" or given.flag("IncludeAllInstances", False)
    }
    return await page(call, given, "instanceStatusSet", views, _STATUS_FILTERS)


def _status(view: Json, server: ServerDetails) -> Json:
    """The system is `ok` while its host answers, and the instance once its guest tools report."""
    if view["instanceState"]["name"] != "running":
        system = instance = "not-applicable"
    elif server.silence or server.stall:
        system, instance = "impaired", "insufficient-data"
    else:
        system, instance = "ok", "ok" if server.status and server.status.guest_tools else "initializing"
    return {
        "instanceId": view["instanceId"],
        "availabilityZone": view["placement"]["availabilityZone"],
        "instanceState": view["instanceState"],
        "systemStatus": {"status": system},
        "instanceStatus": {"status": instance},
    }


@actions.add("GetConsoleOutput", Rule.MEMBER, "InstanceId Latest")
async def _console_output(call: Call, given: Fields) -> Json:
    server, view = await INSTANCES.find(call, given.text("InstanceId"))
    try:
        text = await call.ask(ShowConsoleLog(server.record.id, call.project))
    except NoSerialPort as error:
        raise ApiError(400, str(error), "UnsupportedOperation") from None
    end = text.encode()[-CONSOLE_BYTES_MAX:].decode(errors="ignore")
    output = base64.b64encode(end.encode()).decode()
    return {"instanceId": view["instanceId"], "timestamp": time_z(call.backend.clock()), "output": output}


def _ids(given: Fields) -> tuple[str, ...]:
    if not given.texts("InstanceId"):
        raise given.wrong("InstanceId", "is required")
    return given.texts("InstanceId")


def _change(view: Json, state: str) -> Json:
    return {"instanceId": view["instanceId"], "previousState": view["instanceState"], "currentState": _state(state)}


async def _switch(call: Call, given: Fields, power: PowerAction, reached: tuple[str, ...]) -> Json:
    """The instances that are in one of the states `reached` are left alone; the others enter the first of them."""
    chosen = INSTANCES.chosen(await _load(call), _ids(given))
    for _, view in chosen:
        if (state := view["instanceState"]["name"]) not in (*reached, "running", "stopped"):
            raise ApiError(400, f"{view['instanceId']} is {state}", "IncorrectInstanceState")
    changes = []
    for server, view in chosen:
        if (state := view["instanceState"]["name"]) not in reached:
            own = _STARTS.get(server.record.state, power) if power is PowerAction.START else power
            await call.ask(SwitchServer(server.record.id, call.project, own, or_hard=own is PowerAction.SHUT_DOWN))
            state = reached[0]
        changes.append(_change(view, state))
    return {"instancesSet": changes}


@actions.add("StartInstances", Rule.MEMBER, "InstanceId")
async def _start(call: Call, given: Fields) -> Json:
    return await _switch(call, given, PowerAction.START, ("pending", "running"))


@actions.add("StopInstances", Rule.MEMBER, "InstanceId Force Hibernate", SkipOsShutdown="false")
async def _stop(call: Call, given: Fields) -> Json:
    power = PowerAction.CUT if given.flag("Force", False) else PowerAction.SHUT_DOWN
    power = PowerAction.SUSPEND if given.flag("Hibernate", False) else power
    return await _switch(call, given, power, ("stopping", "stopped"))


@actions.add("RebootInstances", Rule.MEMBER, "InstanceId")
async def _reboot(call: Call, given: Fields) -> Json:
    for server, _ in INSTANCES.chosen(await _load(call), _ids(given)):
        await call.ask(SwitchServer(server.record.id, call.project, PowerAction.REBOOT, or_hard=True))
    return DONE


@actions.add("TerminateInstances", Rule.MEMBER, "InstanceId Force SkipOsShutdown")
async def _terminate(call: Call, given: Fields) -> Json:
    changes = []
    for server, view in _RECENT.chosen(await _RECENT.load(call), _ids(given)):
        if server is not None and server.record.state is not ServerState.DELETING:
            await call.ask(DeleteServer(server.record.id, call.project))
        changes.append(_change(view, "shutting-down" if server else "terminated"))
    return {"instancesSet": changes}


@actions.add("ModifyInstanceAttribute", Rule.MEMBER, " ".join(("InstanceId Attribute Value", *_ATTRIBUTES)))
async def _modify(call: Call, given: Fields) -> Json:
    named = [name for name in _ATTRIBUTES if name in given]
    if "Attribute" in given or "Value" in given:
        word = given.choice("Attribute", tuple(name[0].lower() + name[1:] for name in ("InstanceType", *_FIXED)))
        named.append(word[0].upper() + word[1:])
        given = Fields({**given.values, named[-1]: {"Value": given.text("Value")}})
    server, view = await INSTANCES.find(call, given.text("InstanceId"))
    if len(named) != 1:
        raise ApiError(400, f"name one of {', '.join(_ATTRIBUTES)}", "InvalidParameterCombination")
    refuse_changes(given, **{key[0].upper() + key[1:]: each for key, each in _fixed_attributes(server, view).items()})
    if "GroupId" in given:
        wanted = tuple(group.record.name for group, _ in GROUPS.chosen(await GROUPS.load(call), given.texts("GroupId")))
        others = tuple(name for name in server.security_groups if name not in wanted)
        await call.ask(ChangeServerGroups(server.record.id, call.project, wanted, others))
    elif "BlockDeviceMapping" in given:
        await _modify_mappings(call, given, server)
    elif "InstanceType" in given:
        if server.record.state is not ServerState.STOPPED:
            raise ApiError(400, f"{view['instanceId']} must be stopped to change its type", "IncorrectInstanceState")
        if (flavor := given.part("InstanceType").text("Value")) != server.record.flavor:
            work = await call.ask(ResizeServer(server.record.id, call.project, flavor))
            await finish(call, work.task_id, call.project)
    return {}


async def _modify_mappings(call: Call, given: Fields, server: ServerSummary) -> None:
    volumes = (each.record for each in await call.ask(ListVolumes(call.project)))
    by_device = {device_name(each): each for each in volumes if each.server_id == server.record.id}
    changes = []
    for entry in given.parts("BlockDeviceMapping"):
        volume = by_device.get(entry.only("DeviceName", "Ebs").text("DeviceName"))
        if volume is None:
            raise entry.wrong("DeviceName", "must name an attached volume; a root disk always goes with its instance")
        ebs = entry.part("Ebs").only("DeleteOnTermination", VolumeId=ec2_id("vol", volume.id))
        changes.append(SetVolume(volume.id, call.project, delete_with_server=ebs.flag("DeleteOnTermination")))
    for change in changes:
        await call.ask(change)


@actions.add("CreateImage", Rule.MEMBER, "InstanceId Name Description NoReboot TagSpecification")
async def _create_image(call: Call, given: Fields) -> Json:
    server, view = await INSTANCES.find(call, given.text("InstanceId"))
    if server.record.state is ServerState.ACTIVE and not given.flag("NoReboot", False):
        message = f"{view['instanceId']} is not rebooted for an image: stop it first, or set NoReboot"
        raise ApiError(400, message, "IncorrectInstanceState")
    tags = image_tags(wanted_tags(given, "image"))
    tags |= {"description": given.text("Description")} if "Description" in given else {}
    work = await call.ask(CaptureImage(given.text("Name"), call.project, server.record.id, "vhd", tags))
    return {"imageId": ec2_id("ami", work.image.id)}
