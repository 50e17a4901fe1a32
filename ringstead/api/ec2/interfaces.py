"""EC2's network interfaces: the ports that servers have or can get."""

from __future__ import annotations

import uuid
from collections import Counter
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.protocol import DONE, Actions, refuse_changes
from ringstead.api.ec2.resources import LISTING, Ec2Resource, ec2_id, from_words, tag_set
from ringstead.api.ec2.security_groups import GROUPS
from scheduler.answers.networks import PortDetails
from scheduler.records.network.networks import FloatingIpRecord
from scheduler.requests.ports import ListPorts, UpdatePort
from scheduler.requests.routers import ListFloatingIps

actions = Actions()


def association_id(record: FloatingIpRecord) -> str | None:
    """Another one for each port, so that an old ID takes the address from nobody else."""
    return (
        ec2_id("eipassoc", uuid.uuid5(uuid.NAMESPACE_OID, record.id + record.port_id).hex) if record.port_id else None
    )


async def _load(call: Call) -> list[tuple[PortDetails, Json]]:
    groups = {group.record.id: view["groupName"] for group, view in await GROUPS.load(call)}
    floating = {each.record.port_id: each.record for each in await call.ask(ListFloatingIps(call.project))}
    found, nic_counts = [], Counter[str]()
    for port in await call.ask(ListPorts(call.project)):
        if port.router is None and not port.is_vip:
            found.append((port, _view(port, nic_counts[port.record.server_id], groups, floating.get(port.record.id))))
            nic_counts[port.record.server_id] += 1
    return found


def _view(port: PortDetails, index: int, groups: dict[str, str], floating: FloatingIpRecord | None) -> Json:
    record = port.record
    ipv4 = [each.address for each in port.addresses if "." in each.address]
    attachment = {
        "attachmentId": ec2_id("eni-attach", record.id),
        "instanceId": ec2_id("i", record.server_id),
        "deviceIndex": index,
        "status": "attached",
        "deleteOnTermination": not record.standalone,
    }
    return {
        "networkInterfaceId": ec2_id("eni", record.id),
        "interfaceType": "interface",
        "description": record.description,
        "ownerId": record.project,
        "status": "in-use" if record.server_id else "available",
        "macAddress": record.mac,
        "vpcId": ec2_id("vpc", record.network_id),
        "subnetId": ec2_id("subnet", port.addresses[0].subnet_id) if port.addresses else None,
        "privateIpAddress": next(iter(ipv4), None),
        "privateIpAddressesSet": [{"privateIpAddress": each, "primary": each == ipv4[0]} for each in ipv4],
        "ipv6AddressesSet": [{"ipv6Address": each.address} for each in port.addresses if ":" in each.address],
        "groupSet": [{"groupId": ec2_id("sg", each), "groupName": groups.get(each)} for each in record.group_ids],
        "sourceDestCheck": record.port_security,
        "attachment": attachment if record.server_id else None,
        "association": {"publicIp": floating.name, "ipOwnerId": floating.project} if floating else None,
        "tagSet": tag_set(from_words(record.tags)),
    }


def in_instance(view: Json) -> Json:
    """An attached interface as its instance shows it."""
    return {**view, "attachment": {**view["attachment"], "instanceId": None}, "tagSet": None}


FILTERS: Final = {
    "addresses.private-ip-address": "privateIpAddressesSet.privateIpAddress",
    "association.public-ip": "association.publicIp",
    "attachment.device-index": "attachment.deviceIndex",
    "description": "description",
    "group-id": "groupSet.groupId",
    "group-name": "groupSet.groupName",
    "mac-address": "macAddress",
    "network-interface-id": "networkInterfaceId",
    "private-ip-address": "privateIpAddress",
    "status": "status",
    "subnet-id": "subnetId",
    "vpc-id": "vpcId",
}
"""Those that instances have too."""
_OWN_FILTERS: Final = {"attachment.instance-id": "attachment.instanceId", "interface-type": "interfaceType"}
INTERFACES: Final = Ec2Resource(
    "InvalidNetworkInterfaceID.NotFound", "networkInterfaceId", FILTERS | _OWN_FILTERS, _load
)


@actions.add("DescribeNetworkInterfaces", Rule.READER, f"{LISTING} NetworkInterfaceId")
async def _describe(call: Call, given: Fields) -> Json:
    return await INTERFACES.describe(call, given, "networkInterfaceSet", NetworkInterfaceId=INTERFACES.key)


@actions.add("ModifyNetworkInterfaceAttribute", Rule.MEMBER, "NetworkInterfaceId SecurityGroupId SourceDestCheck")
async def _modify(call: Call, given: Fields) -> Json:
    port, view = await INTERFACES.find(call, given.text("NetworkInterfaceId"))
    refuse_changes(given, SourceDestCheck=view["sourceDestCheck"])
    if groups := GROUPS.chosen(await GROUPS.load(call), given.texts("SecurityGroupId")):
        wanted = tuple(group.record.id for group, _ in groups)
        await call.ask(UpdatePort(port.record.id, call.project, security_groups=wanted))
    return DONE
