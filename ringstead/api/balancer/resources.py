"""The routes of load balancers, listeners, pools, members and health monitors.

Octavia names a part by its ID alone, and the service by its load balancer. So a part is first found among the load
balancers that the caller can list, and another project's is a 404 on every route.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from ringstead.api.balancer import bodies
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import references
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields, read_each
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.network.collection import owner_of, scope
from ringstead.api.network.lists import neutron_listing, selected
from scheduler.answers import octavia as views
from scheduler.answers.networks import BalancerDetails
from scheduler.answers.neutron import OWNER
from scheduler.networks.balancers.configuration import Configuration
from scheduler.networks.balancers.wanted import Vip
from scheduler.records.network.balancers import BalancerRecord, Common, ListenerRecord, MemberRecord
from scheduler.requests import balancers
from scheduler.requests.base import Request as Operation

R = TypeVar("R", bound=Common)
A = TypeVar("A")

PREFIXES: Final = ("/v2/lbaas", "/v2.0/lbaas")
routes = Routes(*PREFIXES)


@dataclass(frozen=True)
class Found(Generic[R]):
    """A load balancer or a part of one."""

    details: BalancerDetails
    record: R

    @property
    def key(self) -> tuple[str, str]:
        """The load balancer's ID and project, as operations take them."""
        return self.details.record.id, self.details.record.project


@dataclass(frozen=True)
class BalancerResource(Generic[R]):
    """`noun` names an item's envelope and its path parameter."""

    noun: str
    title: str
    records: Callable[[Configuration], Iterable[R]]
    view: Callable[[BalancerDetails, R], Json]

    async def all(self, call: Call, part_id: str = "") -> Iterator[Found[R]]:
        """The items that the caller sees; with `part_id`, only those of that part's load balancer."""
        listed = await call.ask(balancers.ListBalancers(scope(call), part_id))
        return (Found(details, each) for details in listed for each in self.records(details.configuration))

    async def find(self, call: Call, item_id: str | None = None) -> Found[R]:
        """Find an item: by default the one in the path, and in the path's pool. Raises ApiError."""
        wanted = call.path(self.noun) if item_id is None else item_id
        for each in await self.all(call, wanted):
            if each.record.id == wanted and _is_in_path(call, each.record):
                return each
        raise ApiError(404, f"{self.title} {wanted} not found.")

    async def answer(self, call: Call, item_id: str | None = None) -> Json:
        found = await self.find(call, item_id)
        return {self.noun: selected(call, self.view(found.details, found.record))}

    async def listing(self, call: Call) -> Json:
        """One page, oldest first. Clients filter by the parents' IDs, under names that no item shows."""
        name, items, hidden = f"{self.noun}s", [], set[str]()
        found = await self.all(call, call.request.path_params.get("pool", ""))
        for each in sorted(found, key=lambda each: each.record.created_s):
            if _is_in_path(call, each.record):
                item = self.view(each.details, each.record)
                parents = _parents(each, item)
                items.append(item | parents)
                hidden |= parents.keys()
        page = neutron_listing(call, name, items, "sort")
        shown = [{key: value for key, value in item.items() if key not in hidden} for item in page[name]]
        return {f"{name}_links": [], **page, name: shown}

    def add_routes(self, path: str) -> None:
        routes.get(path, Rule.READER)(self.listing)
        routes.get(f"{path}/{{{self.noun}}}", Rule.READER)(self.answer)


def _is_in_path(call: Call, record: Common) -> bool:
    return not isinstance(record, MemberRecord) or record.pool_id == call.path("pool")


def _parents(found: Found[Any], item: Json) -> Json:
    parents: Json = dict.fromkeys(("loadbalancer_id", "load_balancer_id"), found.key[0])
    return parents | {
        "pool_id": getattr(found.record, "pool_id", None),
        "listener_id": [each["id"] for each in item.get("listeners", ())],
    }


BALANCERS: Final[BalancerResource[BalancerRecord]] = BalancerResource(
    "loadbalancer", "Load Balancer", lambda c: [c.record], views.balancer
)
LISTENERS: Final = BalancerResource("listener", "Listener", lambda c: c.listeners, views.listener)
POOLS: Final = BalancerResource("pool", "Pool", lambda c: c.pools, views.pool)
MEMBERS: Final = BalancerResource("member", "Member", lambda c: c.members, views.member)
MONITORS: Final = BalancerResource("healthmonitor", "Health Monitor", lambda c: c.monitors, views.monitor)
BALANCERS.add_routes("/loadbalancers")
LISTENERS.add_routes("/listeners")
POOLS.add_routes("/pools")
MONITORS.add_routes("/healthmonitors")
routes.get("/pools/{pool}/members/{member}", Rule.READER)(MEMBERS.answer)


async def _ask(call: Call, operation: Operation[A]) -> A:
    with references():
        return await call.ask(operation)


# -------------------------------------------------------------------------------------------------------- load balancers


@routes.post("/loadbalancers", Rule.MEMBER, 201)
async def create_balancer(call: Call) -> Json:
    """Alone, or with its listeners, pools, members and monitors."""
    body, vip = await call.body("loadbalancer"), ("vip_subnet_id", "vip_network_id", "vip_port_id", "vip_address")
    settings = bodies.balancer_settings(body, *vip, "listeners", "pools", "provider", *OWNER)
    create = balancers.CreateBalancer(
        body.text("name", ""),
        owner_of(call, body),
        Vip(*(body.text(name, "") for name in vip)),
        tuple([await bodies.new_listener(each) for each in body.parts("listeners")]),
        tuple([await bodies.new_pool(each) for each in body.parts("pools")]),
        body.texts("vip_sg_ids"),
        settings,
        body.text("provider", ""),
        any_name=True,
    )
    record = await _ask(call, create)
    return {"loadbalancer": views.whole_balancer(await call.ask(balancers.ShowBalancer(record.id, record.project)))}


@routes.put("/loadbalancers/{loadbalancer}", Rule.MEMBER)
async def update_balancer(call: Call) -> Json:
    """A balancer's address can't be changed."""
    found, body = await BALANCERS.find(call), await call.body("loadbalancer")
    groups = body.texts("vip_sg_ids") if "vip_sg_ids" in body else None
    await _ask(call, balancers.UpdateBalancer(*found.key, bodies.balancer_settings(body), groups))
    return await BALANCERS.answer(call)


@routes.delete("/loadbalancers/{loadbalancer}", Rule.MEMBER, 204)
async def delete_balancer(call: Call) -> None:
    """Delete a load balancer; with its parts only if `cascade` is set."""
    found = await BALANCERS.find(call)
    await call.ask(balancers.DeleteBalancer(*found.key, cascade=call.query.flag("cascade", False)))


@routes.get("/loadbalancers/{loadbalancer}/status", Rule.READER)
@routes.get("/loadbalancers/{loadbalancer}/statuses", Rule.READER)  # as Neutron's LBaaS called it
async def show_status(call: Call) -> Json:
    return {"statuses": {"loadbalancer": views.status_tree((await BALANCERS.find(call)).details)}}


@routes.get("/loadbalancers/{loadbalancer}/stats", Rule.READER)
async def show_statistics(call: Call) -> Json:
    """The statistics of all the balancer's listeners."""
    details = (await BALANCERS.find(call)).details
    return {"stats": views.statistics(details, details.configuration.listeners)}


@routes.put("/loadbalancers/{loadbalancer}/failover", Rule.ADMIN)
async def refuse_failover(call: Call) -> None:
    """There is no amphora to replace."""
    await BALANCERS.find(call)
    raise ApiError(501, "a failover can't be requested: another host takes over by itself when a host fails")


# ------------------------------------------------------------------------------------------------------------- listeners


@routes.post("/listeners", Rule.MEMBER, 201)
async def create_listener(call: Call) -> Json:
    """The request may include the listener's pool."""
    body = await call.body("listener")
    found = await BALANCERS.find(call, body.text("loadbalancer_id"))
    wanted = await bodies.new_listener(body, "loadbalancer_id")
    return await LISTENERS.answer(call, await _ask(call, balancers.AddListener(*found.key, wanted)))


@routes.put("/listeners/{listener}", Rule.MEMBER)
async def update_listener(call: Call) -> Json:
    """A listener's protocol and port can't be changed."""
    found = await LISTENERS.find(call)
    settings = bodies.listener_settings(await call.body("listener"))
    await _ask(call, balancers.UpdateListener(*found.key, found.record.id, settings))
    return await LISTENERS.answer(call)


@routes.delete("/listeners/{listener}", Rule.MEMBER, 204)
async def delete_listener(call: Call) -> None:
    """The listener's pool is kept."""
    found = await LISTENERS.find(call)
    await call.ask(balancers.RemoveListener(*found.key, found.record.id))


@routes.get("/listeners/{listener}/stats", Rule.READER)
async def show_listener_statistics(call: Call) -> Json:
    """Show a listener's counters, which began when its host took the load balancer."""
    found = await LISTENERS.find(call)
    return {"stats": views.statistics(found.details, [found.record])}


# ----------------------------------------------------------------------------------------------------------------- pools


async def _pool_owner(call: Call, body: Fields) -> Found[ListenerRecord] | Found[BalancerRecord]:
    listener_id, balancer_id = body.text("listener_id", ""), body.text("loadbalancer_id", "")
    if not listener_id and not balancer_id:
        raise body.wrong("loadbalancer_id", "or listener_id is required")
    found = await LISTENERS.find(call, listener_id) if listener_id else await BALANCERS.find(call, balancer_id)
    if balancer_id not in ("", found.key[0]):
        raise body.wrong("listener_id", "is a listener of another load balancer")
    return found


@routes.post("/pools", Rule.MEMBER, 201)
async def create_pool(call: Call) -> Json:
    """Create a pool. It may bring its members and monitor."""
    body = await call.body("pool")
    found = await _pool_owner(call, body)
    wanted = await bodies.new_pool(body, "listener_id", "loadbalancer_id")
    add = balancers.AddMemberPool(*found.key, wanted, body.text("listener_id", ""))
    return await POOLS.answer(call, await _ask(call, add))


@routes.put("/pools/{pool}", Rule.MEMBER)
async def update_pool(call: Call) -> Json:
    """A pool's protocol can't be changed."""
    found = await POOLS.find(call)
    settings = bodies.pool_settings(await call.body("pool"))
    await call.ask(balancers.UpdateMemberPool(*found.key, found.record.id, settings))
    return await POOLS.answer(call)


@routes.delete("/pools/{pool}", Rule.MEMBER, 204)
async def delete_pool(call: Call) -> None:
    """Delete a pool with its members and monitor."""
    found = await POOLS.find(call)
    await call.ask(balancers.RemoveMemberPool(*found.key, found.record.id))


# --------------------------------------------------------------------------------------------------------------- members


@routes.get("/pools/{pool}/members", Rule.READER)
async def list_members(call: Call) -> Json:
    await POOLS.find(call)
    return await MEMBERS.listing(call)


@routes.post("/pools/{pool}/members", Rule.MEMBER, 201)
async def create_member(call: Call) -> Json:
    found = await POOLS.find(call)
    wanted = bodies.new_member(await call.body("member"))
    [member_id] = await _ask(call, balancers.AddMembers(*found.key, (wanted,), found.record.id))
    return await MEMBERS.answer(call, member_id)


@routes.put("/pools/{pool}/members", Rule.MEMBER, 202)
async def set_members(call: Call) -> None:
    """Octavia's batch update of members."""
    found, body = await POOLS.find(call), await call.body()
    if body.values.get("members") is None:  # it would remove all
        raise body.wrong("members", "is required")
    wanted = await read_each(bodies.new_member, body.parts("members"))
    additive = call.query.flag("additive_only", False)
    await _ask(call, balancers.SetMembers(*found.key, wanted, found.record.id, additive))


@routes.put("/pools/{pool}/members/{member}", Rule.MEMBER)
async def update_member(call: Call) -> Json:
    """A member's address and port can't be changed."""
    found = await MEMBERS.find(call)
    settings = bodies.member_settings(await call.body("member"))
    await call.ask(balancers.UpdateMember(*found.key, found.record.id, settings=settings))
    return await MEMBERS.answer(call)


@routes.delete("/pools/{pool}/members/{member}", Rule.MEMBER, 204)
async def delete_member(call: Call) -> None:
    found = await MEMBERS.find(call)
    await call.ask(balancers.RemoveMember(*found.key, found.record.id))


# ------------------------------------------------------------------------------------------------------- health monitors


@routes.post("/healthmonitors", Rule.MEMBER, 201)
async def create_monitor(call: Call) -> Json:
    """The pool must not have a monitor yet."""
    body = await call.body("healthmonitor")
    found = await POOLS.find(call, body.text("pool_id"))
    add = balancers.AddMonitor(*found.key, found.record.id, bodies.new_monitor(body, "pool_id"))
    return await MONITORS.answer(call, await call.ask(add))


@routes.put("/healthmonitors/{healthmonitor}", Rule.MEMBER)
async def update_monitor(call: Call) -> Json:
    """A monitor's type can't be changed."""
    found = await MONITORS.find(call)
    settings = bodies.monitor_settings(await call.body("healthmonitor"))
    await call.ask(balancers.UpdateMonitor(*found.key, found.record.pool_id, settings))
    return await MONITORS.answer(call)


@routes.delete("/healthmonitors/{healthmonitor}", Rule.MEMBER, 204)
async def delete_monitor(call: Call) -> None:
    found = await MONITORS.find(call)
    await call.ask(balancers.RemoveMonitor(*found.key, found.record.pool_id))
