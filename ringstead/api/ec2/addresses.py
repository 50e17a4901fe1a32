"""EC2's elastic addresses: the floating addresses of external networks."""

from __future__ import annotations

import uuid
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.instances import INSTANCES
from ringstead.api.ec2.protocol import Actions
from ringstead.api.ec2.resources import Kind, as_words, ec2_id, from_words, tag_set, wanted_tags
from scheduler.networks.operations.notes import Notes
from scheduler.records.networks import FloatingIpRecord
from scheduler.requests import routers
from scheduler.requests.answers.networks import FloatingIpDetails
from scheduler.requests.networks import ListNetworks

actions = Actions()


async def _load(call: Call) -> list[tuple[FloatingIpRecord, Json]]:
    return [(each.record, _view(each)) for each in await call.ask(routers.ListFloatingIps(call.project))]


def _allocation(record: FloatingIpRecord) -> Json:
    return {"allocationId": ec2_id("eipalloc", record.id), "publicIp": record.name, "domain": "vpc"}


def _association_id(record: FloatingIpRecord) -> str | None:
    """Another one for each port, so that an old ID takes the address from nobody else."""
    return (
        ec2_id("eipassoc", uuid.uuid5(uuid.NAMESPACE_OID, record.id + record.port_id).hex) if record.port_id else None
    )


def _view(address: FloatingIpDetails) -> Json:
    return {
        **_allocation(address.record),
        "publicIpv4Pool": address.network,
        "associationId": _association_id(address.record),
        "instanceId": ec2_id("i", address.server_id) or None,
        "privateIpAddress": address.fixed_address or None,
        "tagSet": tag_set(from_words(address.record.tags)),
    }


_FILTERS: Final = {
    "allocation-id": "allocationId",
    "association-id": "associationId",
    "domain": "domain",
    "instance-id": "instanceId",
    "private-ip-address": "privateIpAddress",
    "public-ip": "publicIp",
}
ADDRESSES: Final = Kind("InvalidAllocationID.NotFound", "allocationId", _FILTERS, _load)
_BY_ASSOCIATION: Final = Kind("InvalidAssociationID.NotFound", "associationId", _FILTERS, _load)
_BY_ADDRESS: Final = Kind("InvalidAddress.NotFound", "publicIp", _FILTERS, _load)


async def _named(call: Call, given: Fields) -> FloatingIpRecord:
    ways = (("AllocationId", ADDRESSES), ("AssociationId", _BY_ASSOCIATION))
    name, kind = next((way for way in ways if way[0] in given), ("PublicIp", _BY_ADDRESS))
    return (await kind.find(call, given.text(name)))[0]


@actions.add("DescribeAddresses", Rule.READER, "Filter AllocationId PublicIp")
async def _describe(call: Call, given: Fields) -> Json:
    return await ADDRESSES.describe(call, given, "addressesSet", AllocationId="allocationId", PublicIp="publicIp")


@actions.add("AllocateAddress", Rule.MEMBER, "Address PublicIpv4Pool TagSpecification", Domain="vpc")
async def _allocate(call: Call, given: Fields) -> Json:
    external = [each.record for each in await call.ask(ListNetworks(call.project)) if each.record.external]
    possible = [each for each in external if given.text("PublicIpv4Pool", each.id) in (each.id, each.name)]
    if len(possible) != 1:
        names = ", ".join(each.name for each in external) or "none; an administrator creates them"
        raise ApiError(400, f"PublicIpv4Pool must name one external network; there are {names}")
    notes = Notes(tags=as_words(wanted_tags(given, "elastic-ip")))
    wanted = routers.CreateFloatingIp(given.text("Address", ""), call.project, possible[0].id, notes=notes)
    return _allocation(await call.ask(wanted))


@actions.add("AssociateAddress", Rule.MEMBER, "AllocationId PublicIp InstanceId PrivateIpAddress AllowReassociation")
async def _associate(call: Call, given: Fields) -> Json:
    record = await _named(call, given)
    server, _ = await INSTANCES.find(call, given.text("InstanceId"))
    if record.port_id and not given.flag("AllowReassociation", True):
        raise ApiError(400, f"{record.name} is associated already", "Resource.AlreadyAssociated")
    await call.ask(
        routers.AttachFloatingIp(record.id, call.project, server.record.id, given.text("PrivateIpAddress", ""))
    )
    return {"associationId": _association_id(await _named(call, given))}


@actions.add("DisassociateAddress", Rule.MEMBER, "AssociationId PublicIp")
async def _disassociate(call: Call, given: Fields) -> Json:
    if (record := await _named(call, given)).port_id:
        await call.ask(routers.DetachFloatingIp(record.id, call.project))
    return {}


@actions.add("ReleaseAddress", Rule.MEMBER, "AllocationId PublicIp")
async def _release(call: Call, given: Fields) -> Json:
    await call.ask(routers.DeleteFloatingIp((await _named(call, given)).id, call.project))
    return {}
