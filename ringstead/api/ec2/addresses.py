"""EC2's elastic addresses: the floating addresses of external networks."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.instances import INSTANCES
from ringstead.api.ec2.interfaces import INTERFACES, association_id
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import Ec2Resource, as_words, ec2_id, from_words, tag_set, wanted_tags
from scheduler.answers.networks import FloatingIpDetails
from scheduler.networks.operations.notes import Notes
from scheduler.records.network.networks import FloatingIpRecord
from scheduler.requests import routers
from scheduler.requests.networks import ListNetworks

actions = Actions()


async def _load(call: Call) -> list[tuple[FloatingIpRecord, Json]]:
    return [(each.record, _view(each)) for each in await call.ask(routers.ListFloatingIps(call.project))]


def _allocation(record: FloatingIpRecord) -> Json:
    return {"allocationId": ec2_id("eipalloc", record.id), "publicIp": record.name, "domain": "vpc"}


def _view(address: FloatingIpDetails) -> Json:
    return {
        **_allocation(address.record),
        "publicIpv4Pool": address.network,
        "associationId": association_id(address.record),
        "instanceId": ec2_id("i", address.server_id) or None,
        "networkInterfaceId": ec2_id("eni", address.record.port_id) or None,
        "privateIpAddress": address.fixed_address or None,
        "tagSet": tag_set(from_words(address.record.tags)),
    }


_FILTERS: Final = {
    "allocation-id": "allocationId",
    "association-id": "associationId",
    "domain": "domain",
    "instance-id": "instanceId",
    "network-interface-id": "networkInterfaceId",
    "private-ip-address": "privateIpAddress",
    "public-ip": "publicIp",
}
ADDRESSES: Final = Ec2Resource("InvalidAllocationID.NotFound", "allocationId", _FILTERS, _load)
_BY_ASSOCIATION: Final = Ec2Resource("InvalidAssociationID.NotFound", "associationId", _FILTERS, _load)
_BY_ADDRESS: Final = Ec2Resource("InvalidAddress.NotFound", "publicIp", _FILTERS, _load)


async def _named(call: Call, given: Fields) -> FloatingIpRecord:
    ways = (("AllocationId", ADDRESSES), ("AssociationId", _BY_ASSOCIATION))
    name, kind = next((way for way in ways if way[0] in given), ("PublicIp", _BY_ADDRESS))
    return (await kind.find(call, given.text(name)))[0]


@actions.add("DescribeAddresses", Rule.READER, "Filter AllocationId PublicIp")
async def _describe(call: Call, given: Fields) -> Json:
    return await ADDRESSES.describe(call, given, "addressesSet", AllocationId="allocationId", PublicIp="publicIp")


@actions.add("DescribeAddressesAttribute", Rule.READER, "AllocationId MaxResults NextToken", Attribute="domain-name")
async def _describe_reverse_names(call: Call, given: Fields) -> Json:
    """No address has a reverse DNS name. Terraform asks for each."""
    found = await ADDRESSES.describe(call, given, "addressSet", AllocationId="allocationId")
    return found | {
        "addressSet": [{key: each[key] for key in ("allocationId", "publicIp")} for each in found["addressSet"]]
    }


@actions.add("AllocateAddress", Rule.MEMBER, "Address Domain PublicIpv4Pool TagSpecification")
async def _allocate(call: Call, given: Fields) -> Json:
    """Ansible asks for the domain `standard` by default. As at AWS, it gets `vpc`."""
    given.choice("Domain", ("vpc", "standard"), "vpc")
    external = [each.record for each in await call.ask(ListNetworks(call.project)) if each.record.external]
    possible = [each for each in external if given.text("PublicIpv4Pool", each.id) in (each.id, each.name)]
    if len(possible) != 1:
        names = ", ".join(each.name for each in external) or "none; an administrator creates them"
        raise ApiError(400, f"PublicIpv4Pool must name one external network; there are {names}")
    notes = Notes(tags=as_words(wanted_tags(given, "elastic-ip")))
    wanted = routers.CreateFloatingIp(given.text("Address", ""), call.project, possible[0].id, notes=notes)
    return _allocation(await call.ask(wanted))


@actions.add(
    "AssociateAddress",
    Rule.MEMBER,
    "AllocationId PublicIp InstanceId NetworkInterfaceId PrivateIpAddress AllowReassociation",
)
async def _associate(call: Call, given: Fields) -> Json:
    record = await _named(call, given)
    instance_id, fixed = given.text("InstanceId", ""), given.text("PrivateIpAddress", "")
    if "NetworkInterfaceId" in given:
        _, nic = await INTERFACES.find(call, given.text("NetworkInterfaceId"))
        holder, own = (
            (nic["attachment"] or {}).get("instanceId"),
            [each["privateIpAddress"] for each in nic["privateIpAddressesSet"]],
        )
        if not holder or not own or instance_id not in ("", holder) or fixed not in ("", *own):
            raise given.wrong("NetworkInterfaceId", "must be attached to the instance, and have the private address")
        instance_id, fixed = holder, fixed or own[0]
    server, _ = await INSTANCES.find(call, instance_id or given.text("InstanceId"))
    if record.port_id and not given.flag("AllowReassociation", True):
        raise ApiError(400, f"{record.name} is associated already", "Resource.AlreadyAssociated")
    await call.ask(routers.AttachFloatingIp(record.id, call.project, server.record.id, fixed))
    return {"associationId": association_id(await _named(call, given))}


@actions.add("DisassociateAddress", Rule.MEMBER, "AssociationId PublicIp")
async def _disassociate(call: Call, given: Fields) -> Json:
    if (record := await _named(call, given)).port_id:
        await call.ask(routers.DetachFloatingIp(record.id, call.project))
    return {}


@actions.add("ReleaseAddress", Rule.MEMBER, "AllocationId PublicIp")
async def _release(call: Call, given: Fields) -> Json:
    await call.ask(routers.DeleteFloatingIp((await _named(call, given)).id, call.project))
    return {}
