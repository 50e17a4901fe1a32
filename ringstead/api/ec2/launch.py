"""RunInstances, translated into `NewServer`."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.compute.creation import COUNT_MAX, USER_DATA_CHARS_MAX, create_all, new_nic
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import GIB
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.catalog import IMAGES, ROOT_DEVICE, SUBNETS
from ringstead.api.ec2.instances import INSTANCES, reservation
from ringstead.api.ec2.key_pairs import KEY_PAIRS
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import ec2_id, for_root_disk, repeatable_id, wanted_tags
from ringstead.api.ec2.security_groups import GROUPS
from ringstead.api.ec2.volumes import PLAIN_TYPE, wanted_snapshot, wanted_type
from scheduler.drivers.replication import RING
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import BlockDevice, DefaultNetwork, NewServer
from scheduler.networks.ports import NewNic

_ROOT_DEVICES: Final = (ROOT_DEVICE, "/dev/vda", "/dev/sda", "/dev/sda1")
"""The pool is not chosen yet, so the first disk may be called by any pool's name for it."""

actions = Actions()


@actions.add(
    "RunInstances",
    Rule.MEMBER,
    "ImageId InstanceType MinCount MaxCount KeyName UserData Placement SubnetId PrivateIpAddress SecurityGroup "
    "SecurityGroupId NetworkInterface BlockDeviceMapping TagSpecification ClientToken",
    Monitoring={"Enabled": "false"},
    EbsOptimized="false",
    HibernationOptions={"Configured": "false"},
    DisableApiTermination="false",
    DisableApiStop="false",
    InstanceInitiatedShutdownBehavior="stop",
)
async def _run(call: Call, given: Fields) -> Json:
    least = given.integer("MinCount", minimum=1, maximum=COUNT_MAX)
    most = given.integer("MaxCount", minimum=least, maximum=COUNT_MAX)
    wanted = await _with_disks(call, given, await _new_server(call, _with_interface(given)))
    ids = [repeatable_id(call, given, number) for number in range(most)]
    await create_all(call, [replace(wanted, id=each, name=wanted.name or ec2_id("i", each)) for each in ids], least)
    views = {server.record.id: view for server, view in await INSTANCES.load(call)}
    return reservation(call, [views[each] for each in ids if each in views])


def _with_interface(given: Fields) -> Fields:
    """Many clients name subnet, address and groups inside the one network interface."""
    if not (interfaces := given.parts("NetworkInterface")):
        return given
    names, interface = ("SubnetId", "PrivateIpAddress", "SecurityGroupId"), interfaces[0]
    if len(interfaces) > 1 or any(name in given for name in names):
        message = "name one network interface at most, and no subnet, address or groups beside it"
        raise ApiError(400, message, "InvalidParameterCombination")
    if interface.flag("AssociatePublicIpAddress", False):
        raise interface.wrong("AssociatePublicIpAddress", "is not supported; use AllocateAddress and AssociateAddress")
    interface.only(*names, "AssociatePublicIpAddress", DeviceIndex="0", DeleteOnTermination="true")
    return Fields({**given.values, **interface.values})


async def _new_server(call: Call, given: Fields) -> NewServer:
    image, _ = await IMAGES.find(call, given.text("ImageId"))
    keys = [(await KEY_PAIRS.find(call, given.text("KeyName"), "keyName"))[0].name] if "KeyName" in given else []
    known = await GROUPS.load(call)
    groups = GROUPS.chosen(known, given.texts("SecurityGroupId"))
    groups += GROUPS.chosen(known, given.texts("SecurityGroup"), "groupName")
    placement = given.part("Placement", required=False).only("AvailabilityZone", Tenancy="default")
    tags = wanted_tags(given, "instance", "volume")
    return NewServer(
        tags.get("Name", ""),
        call.project,
        given.text("InstanceType"),
        image=image.id,
        zone=placement.text("AvailabilityZone", ""),
        first_boot=FirstBoot(key_pairs=tuple(keys), user_data=given.binary("UserData", USER_DATA_CHARS_MAX)),
        labels=Labels(metadata=tags | for_root_disk(wanted_tags(given, "volume", "instance"))),
        cards=await _nics(call, given),
        default_network=DefaultNetwork.PROJECT,
        security_groups=[group.record.id for group, _ in groups],
        any_name=True,
    )


async def _nics(call: Call, given: Fields) -> list[NewNic]:
    address = given.text("PrivateIpAddress", "")
    if not address and "SubnetId" not in given:
        return []
    subnets = await SUBNETS.load(call)
    [(subnet, _)] = SUBNETS.chosen(subnets, [given.text("SubnetId")])
    if not address and sum(each.network_id == subnet.network_id for each, _ in subnets) > 1:
        raise ApiError(400, "this subnet shares its network with others, so PrivateIpAddress is required")
    return [new_nic(subnet.network_id, addresses=[address])]


async def _with_disks(call: Call, given: Fields, wanted: NewServer) -> NewServer:
    tags = wanted_tags(given, "volume", "instance")
    for entry in given.parts("BlockDeviceMapping"):
        ebs = entry.only("DeviceName", "Ebs").part("Ebs")
        size_bytes = ebs.integer("VolumeSize", 0, minimum=1) * GIB
        if entry.text("DeviceName") in _ROOT_DEVICES:
            ebs.only("VolumeSize", "VolumeType", DeleteOnTermination="true", Encrypted="false")
            on_ring = ebs.choice("VolumeType", (PLAIN_TYPE, RING), PLAIN_TYPE) == RING
            wanted = replace(wanted, disk_bytes=size_bytes, storage=RING if on_ring else "")
        else:
            ebs.only("VolumeSize", "SnapshotId", "VolumeType", "DeleteOnTermination", Encrypted="false")
            device = BlockDevice(
                snapshot=await wanted_snapshot(call, ebs),
                size_bytes=size_bytes,
                type=await wanted_type(call, ebs),
                delete_with_server=ebs.flag("DeleteOnTermination", True),
                device_alias=entry.text("DeviceName"),
                display_name=tags.get("Name", ""),
                metadata=tags,
            )
            wanted = replace(wanted, block_devices=[*wanted.block_devices, device])
    return wanted
