"""Networks. `vxlan` is an overlay, `vlan` a VLAN on an interface of the hosts, and `flat` a network that the pools have."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields, read_each
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    BY_NAME,
    NOTES,
    Collection,
    Wanted,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owner_of,
    update_notes,
)
from ringstead.api.network.released import released_status
from ringstead.api.network.waiting import finish
from scheduler.answers.networks import NetworkDetails
from scheduler.answers.neutron import EXTERNAL, OWNER, PHYSICAL, SEGMENT, TYPE, network_view
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.records.network.networks import Protection
from scheduler.requests import networks
from scheduler.requests.network_batches import CreateNetworks


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    found = await call.ask(networks.ListNetworks(*wanted, with_use=False))
    return [network_view(each, call.admin) for each in found]


NETWORKS: Final = Collection(
    "network", "Network", _read, networks.UpdateNetwork, keys=BY_NAME | {EXTERNAL: "external", "shared": "shared"}
)
routes = NETWORKS.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_network(call: Call) -> Json:
    """Create one network, or several: all or none. Answered when the pools have them."""
    parts, is_bulk = await NETWORKS.bodies(call)
    requests = await read_each(partial(_new_network, call), parts)
    is_vxlan = any(each.values.get(TYPE) == "vxlan" for each in parts)
    async with released_status(
        call, is_vxlan, *(each.text("qos_policy_id", "") or each.integer("mtu", 0) for each in parts)
    ):
        made = await _create_together(call, requests) if is_bulk else [await call.ask(requests[0])]
    for each in made:
        await finish(call, each.task_id, each.record.project)
    ids = [each.record.id for each in made]
    return await (NETWORKS.answers(call, ids) if is_bulk else NETWORKS.answer(call, ids[0]))


async def _create_together(
    call: Call, requests: Sequence[networks.CreateProjectNetwork | networks.CreateNetwork]
) -> list[NetworkDetails]:
    """Create the networks with one request, and return them in the order of the requests."""
    provided = tuple(each for each in requests if isinstance(each, networks.CreateNetwork))
    allocated = tuple(each for each in requests if isinstance(each, networks.CreateProjectNetwork))
    made = await call.ask(CreateNetworks(requests[0].project, provided, allocated))
    first, rest = iter(made[: len(provided)]), iter(made[len(provided) :])
    return [next(first if isinstance(each, networks.CreateNetwork) else rest) for each in requests]


def _new_network(call: Call, body: Fields) -> networks.CreateProjectNetwork | networks.CreateNetwork:
    known = ("name", "shared", EXTERNAL, "port_security_enabled", "qos_policy_id", "mtu", "admin_state_up")
    fixed: Json = {"availability_zone_hints": [], "is_default": False, "vlan_transparent": False}
    body.only(*known, TYPE, PHYSICAL, SEGMENT, *OWNER, *NOTES, **fixed)
    name, project, notes = body.text("name", ""), owner_of(call, body), notes_of(body)
    shared, external = body.flag("shared", False), body.flag(EXTERNAL, False)
    protected, kind = body.flag("port_security_enabled", True), body.choice(TYPE, ("vlan", "flat", "vxlan"), "")
    policy, mtu, up = body.text("qos_policy_id", ""), body.integer("mtu", 0), body.flag("admin_state_up", True)
    if kind != "flat" and body.values.get(PHYSICAL) is None and body.values.get(SEGMENT) is None:
        request = networks.CreateProjectNetwork(
            name, project, None, protected, shared, external, notes, any_name=True, qos_policy=policy, mtu=mtu, up=up
        )
        return replace(request, kind="overlay" if kind == "vxlan" else "vlan" if kind else "")
    wanted = replace(_provided(body, kind), protection=Protection.NONE, shared=shared, external=external, mtu=mtu)
    return networks.CreateNetwork(
        name, project, wanted, notes=notes, usual_protection=protected, any_name=True, qos_policy=policy, up=up
    )


def _provided(body: Fields, kind: str) -> NewNetwork:
    if kind == "vxlan":
        if body.text(PHYSICAL, ""):
            raise body.wrong(PHYSICAL, "is not for vxlan networks; leave it out")
        return NewNetwork(overlay=True, vni=body.integer(SEGMENT, 0))
    if kind != "flat":
        return NewNetwork(vlan=body.integer(SEGMENT), device=body.text(PHYSICAL, ""))
    if body.integer(SEGMENT, 0):
        raise body.wrong(SEGMENT, "is only for VLANs; leave it out")
    return NewNetwork(pool_network=body.text(PHYSICAL))


@routes.put("/{network}", Rule.MEMBER)
async def update_network(call: Call) -> Json:
    """Change a network. Its protection and its VLAN stay."""
    item, body = await NETWORKS.change(call, "name", "shared", EXTERNAL, "qos_policy_id", "mtu", "admin_state_up")
    shared, external = given_flag(body, "shared"), given_flag(body, EXTERNAL)
    name, policy = given_text(body, "name"), given_text(body, "qos_policy_id")
    mtu = None if body.values.get("mtu") is None else body.integer("mtu")
    notes, up = update_notes(call, body), given_flag(body, "admin_state_up")
    async with released_status(call, policy, mtu):
        await call.ask(networks.UpdateNetwork(*key_of(item), name, shared, external, notes, policy, mtu, up))
    return await NETWORKS.answer(call)


@routes.delete("/{network}", Rule.MEMBER, 204)
async def delete_network(call: Call) -> None:
    """Delete a network with its subnets."""
    deleted = await call.ask(networks.DeleteNetwork(*key_of(await NETWORKS.find(call))))
    await finish(call, deleted.task_id, deleted.record.project)
