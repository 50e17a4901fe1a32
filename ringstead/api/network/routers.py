"""Routers and their interfaces.

A router VM is ACTIVE while its server runs and its agent reports no error. `ringstead:problem` also says when the agent
has not confirmed the latest change. A router that libvirt hosts run moves when its host fails, so it is an `ha` router.
"""

from __future__ import annotations

import math
from typing import Final

import trio

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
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
from ringstead.api.network.ports import PORTS, ports_of_router, wanted_addresses
from ringstead.api.network.released import released_status
from ringstead.api.network.subnets import SUBNETS
from ringstead.api.network.waiting import RETRY_S, WAIT_S_MAX, finish, in_turn
from ringstead_common.trio_waiting import polls
from scheduler.answers.networks import Gateway
from scheduler.answers.neutron import (
    GATEWAY,
    INTERFACE,
    OWNER,
    ROUTER_FIXED,
    has_gateway,
    owned_by,
    router_view,
)
from scheduler.requests import routers

EXTENSIONS: Final = {
    "expose-port-forwarding-in-fip": "Floating IPs list their port forwardings",
    "ext-gw-mode": "External gateways without source NAT",
    "extraroute": "Static routes",
    "extraroute-atomic": "Adding and removing static routes",
    "floating-ip-port-forwarding": "Port forwarding",
    "floating-ip-port-forwarding-description": "Descriptions of port forwardings",
    "floating-ip-port-forwarding-port-ranges": "Forwarding ranges of ports",
    "l3-ha": "Routers that move when their host fails",
}
"""The extensions of the routers that libvirt hosts run."""


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    return [
        router_view(each) for each in await call.ask(routers.ListRouters(wanted.project, wanted.id, keys=wanted.keys))
    ]


ROUTERS: Final = Collection("router", "Router", _read, routers.UpdateRouter, keys=BY_NAME)
routes = ROUTERS.routes()


def _gateway(body: Fields) -> Gateway:
    info = body.part(GATEWAY, required=False).only("network_id", "external_fixed_ips", "enable_snat")
    return Gateway(info.text("network_id", ""), *wanted_addresses(info, "external_fixed_ips", 2))


def _snat(body: Fields) -> bool | None:
    return given_flag(body.part(GATEWAY, required=False), "enable_snat")


def _routes(body: Fields) -> tuple[tuple[str, str], ...]:
    parts = (each.only("destination", "nexthop") for each in body.parts("routes"))
    return tuple((each.text("destination"), each.text("nexthop")) for each in parts)


async def _await_boot(call: Call) -> None:
    """A guest takes a NIC only once its tools run."""
    with trio.move_on_after(WAIT_S_MAX):
        async for _ in polls(math.inf, RETRY_S):
            router = await ROUTERS.find(call)
            if router["status"] != "BUILD":
                return


@routes.post("", Rule.MEMBER, 201)
async def create_router(call: Call) -> Json:
    """A VM has the image and flavor that the operator has set for routers. Clients send `ha` false by default."""
    body = (await ROUTERS.body(call)).only(
        "name", "ha", "admin_state_up", GATEWAY, *OWNER, *NOTES, **ROUTER_FIXED, routes=[]
    )
    gateway = _gateway(body)
    create = routers.CreateRouter(
        body.text("name", ""),
        owner_of(call, body),
        gateway.network,
        flavor="",
        image="",
        address=gateway.address.address,
        external_subnet_id=gateway.address.subnet_id,
        notes=notes_of(body),
        any_name=True,
        on_hosts=given_flag(body, "ha") or None,
        snat=_snat(body) is not False,
        second_address=gateway.second_address,
        up=body.flag("admin_state_up", True),
    )
    async with released_status(call, create.on_hosts, not create.snat, gateway.addresses[1:]):
        made = await call.ask(create)
    return await ROUTERS.answer(call, made.record.id)


@routes.put("/{router}", Rule.MEMBER)
async def update_router(call: Call) -> Json:
    """An empty or null gateway is none."""
    item, body = await ROUTERS.change(call, "name", "routes", "admin_state_up", GATEWAY)
    gateway = _gateway(body) if GATEWAY in body and not has_gateway(_gateway(body), item[GATEWAY]) else None
    static = _routes(body) if "routes" in body else None
    name, notes, up = given_text(body, "name"), update_notes(call, body), given_flag(body, "admin_state_up")
    update = routers.UpdateRouter(*key_of(item), name, gateway, notes, _snat(body), static, up)
    if gateway is not None:
        await _await_boot(call)
    async with released_status(call, static, update.snat is False, gateway and gateway.addresses[1:]):
        task_ids = await in_turn(call, update)
    for task_id in task_ids:
        await finish(call, task_id, item["project_id"])
    return await ROUTERS.answer(call)


@routes.delete("/{router}", Rule.MEMBER, 204)
async def delete_router(call: Call) -> None:
    """One without interfaces, with its server and its gateway."""
    work = await in_turn(call, routers.DeleteRouter(*key_of(await ROUTERS.find(call)), only_unused=True))
    await finish(call, work.task_id, work.record.project)


@routes.put("/{router}/add_router_interface", Rule.MEMBER)
async def add_interface(call: Call) -> Json:
    """Connect a router to a subnet with its gateway address, or with a port's addresses."""
    router, body = await ROUTERS.find(call), (await call.body()).only("subnet_id", "port_id")
    if port_id := body.text("port_id", ""):
        body.only("port_id")
        async with released_status(call, port_id):
            port = await PORTS.find(call, port_id)
            await _await_boot(call)
            added = await in_turn(call, routers.AddRouterPort(*key_of(router), port["id"]))
        await finish(call, added.task_id, added.record.project)
        return await _interface(call, router, "", port_id)
    subnet = await SUBNETS.find(call, body.text("subnet_id"))
    await _await_boot(call)
    work = await in_turn(call, routers.AddRouterSubnet(*key_of(router), subnet["id"]))
    await finish(call, work.task_id, work.record.project)
    return await _interface(call, router, subnet["id"], "")


@routes.put("/{router}/remove_router_interface", Rule.MEMBER)
async def remove_interface(call: Call) -> Json:
    router, body = await ROUTERS.find(call), (await call.body()).only("subnet_id", "port_id")
    subnet_id, port_id = body.text("subnet_id", ""), body.text("port_id", "")
    if not (subnet_id or port_id):
        raise body.wrong("subnet_id", "or port_id is required")
    interface = await _interface(call, router, subnet_id, port_id)
    await _await_boot(call)
    if router["ha"] and port_id:
        work = await call.ask(routers.RemoveRouterPort(*key_of(router), port_id))
    else:
        work = await in_turn(call, routers.RemoveRouterSubnet(*key_of(router), interface["subnet_id"]))
    await finish(call, work.task_id, work.record.project)
    return interface


@routes.put("/{router}/add_extraroutes", Rule.MEMBER)
async def add_routes(call: Call) -> Json:
    """The routes that it has already are no error."""
    router, body = await ROUTERS.find(call), (await call.body("router")).only("routes")
    await call.ask(routers.ChangeRoutes(*key_of(router), added=_routes(body)))
    return await ROUTERS.answer(call)


@routes.put("/{router}/remove_extraroutes", Rule.MEMBER)
async def remove_routes(call: Call) -> Json:
    """The routes that it lacks are no error."""
    router, body = await ROUTERS.find(call), (await call.body("router")).only("routes")
    await call.ask(routers.ChangeRoutes(*key_of(router), removed=_routes(body)))
    return await ROUTERS.answer(call)


async def _interface(call: Call, router: Json, subnet_id: str, port_id: str) -> Json:
    for port in await ports_of_router(call, router["id"], port_id):
        if (port["device_id"], port["device_owner"]) == (router["id"], INTERFACE):
            found = [each["subnet_id"] for each in port["fixed_ips"]]
            if subnet_id in ("", *found):
                where = {"network_id": port["network_id"], "subnet_id": subnet_id or found[0], "subnet_ids": found}
                return {
                    "id": router["id"],
                    **owned_by(router["project_id"]),
                    "port_id": port["id"],
                    **where,
                    "tags": router["tags"],
                }
    kind = "RouterInterfaceNotFound" if port_id else "RouterInterfaceNotFoundForSubnet"
    raise ApiError(404, f"router {router['id']} has no interface on {subnet_id or port_id}", kind)
