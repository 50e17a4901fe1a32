"""The links of routers: gateways, interfaces and routes.

A link has no id of its own. So it saves what it is about to add, and removes only that.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from scheduler.answers.networks import Gateway
from scheduler.answers.neutron import router_view
from scheduler.errors import ErrorKind
from scheduler.networks.operations.host_routers import parse_routes
from scheduler.networks.trial.drafts import Draft, InterfaceDraft, PortDraft
from scheduler.requests import routers as requests
from scheduler.requests.networks import ListSubnets
from scheduler.requests.ports import ListPorts
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Demand, Preview, Resource, ResourceFailed, Step
from scheduler.stacks.types.lookups import ask_patiently, differences, find, finish, ignoring, or_none
from scheduler.stacks.types.network.base import (
    ROUTE,
    NetworkType,
    blaming,
    first,
    offer_of,
    route_of,
    updatable,
)
from scheduler.stacks.types.network.networks import NETWORK
from scheduler.stacks.types.network.ports import SUBNET
from scheduler.stacks.types.network.routers import ROUTED, check_external, router_of, set_gateway, settled
from scheduler.transactions.operations import InUse

_ROUTER: Final = Property("string", "Its router.", required=True, old_names=("router_id",), refers_to="neutron.router")


def _has_outer_gateway(subnet: Values) -> bool:
    with suppress(ValueError):  # a value is not known yet, or the subnet's own check words the error
        return ip_address(subnet.get("gateway_ip") or "") not in ip_network(subnet.get("cidr") or "", strict=False)
    return False


class RouterGateway(NetworkType):
    """Puts a router on an external network. Newer templates use the router's `external_gateway_info`."""

    name = "OS::Neutron::RouterGateway"
    is_link = True
    properties = {"router": _ROUTER, "network": NETWORK}
    quotas = ("ports",)

    def provides(self, properties: Values) -> Iterable[Hashable]:
        return ["router gateway"]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        return [("subnet on", properties["network"])]

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        await check_external(preview, settings["network"], "network")

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        router = await preview.key_of("neutron.router", properties["router"])
        return [PortDraft(router, await preview.key_of("neutron.network", properties["network"]), role="gateway")]

    async def read(self, resource: Resource) -> Values | None:
        router = await router_of(resource, resource.data.get("router"))
        if router is None or router.record.network_id != resource.data["network"]:
            return None
        return {"id": f"{router.record.id}:{router.record.network_id}", "router_id": router.record.id}

    async def make(self, step: Step, settings: Values) -> None:
        router = (await settled(step, settings["router"])).record
        if router.network_id not in ("", settings["network"]):
            raise ResourceFailed(f"router {router.name} is on another external network; remove that gateway first")
        await step.save(**settings, is_own=step.data.get("is_own") or not router.network_id)
        await set_gateway(step, router.id, Gateway(settings["network"]))

    def clashes(self, found: Values, successor: Values) -> bool:
        return bool(found["router_id"] == successor["router"])

    async def delete(self, step: Step) -> None:
        if step.data.get("is_own") and await self.read(step):
            await or_none(set_gateway(step, step.data["router"], Gateway()))
        await step.save(is_own=False)  # from now on, an equal gateway is its replacement's


class RouterInterface(NetworkType):
    """Connects a router to a subnet, as its gateway or through a port. The port outlives the interface."""

    name = "OS::Neutron::RouterInterface"
    is_link = True
    properties = {
        "router": _ROUTER,
        "subnet": SUBNET,
        "port": Property("string", "A port instead of the subnet.", old_names=("port_id",), refers_to="neutron.port"),
    }

    def provides(self, properties: Values) -> Iterable[Hashable]:
        return ["router interface"]

    def check(self, settings: Values) -> None:
        if bool(settings["subnet"]) == bool(settings["port"]):
            raise BadProperty("a router interface needs either subnet or port")

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        await super().demand(preview, properties, old)
        _, subnet = preview.planned(properties["subnet"]) or (None, {})
        if subnet.get("gateway_ip") == "":
            raise BadProperty("the subnet has no gateway address; give it one, or connect a port", "subnet")
        if _has_outer_gateway(subnet):
            raise BadProperty("the subnet's gateway is not a host address of it; change it, or use a port", "subnet")
        if subnet.get("ip_version") == 6 and not (await offer_of(preview)).has_libvirt:
            raise BadProperty("only routers on libvirt hosts have IPv6", "subnet")
        return Demand({"ports": int(bool(properties["subnet"]) and not old)})

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        router = await preview.key_of("neutron.router", properties["router"])
        subnet = await preview.key_of("neutron.subnet", properties["subnet"])
        return [InterfaceDraft(router, subnet, await preview.key_of("neutron.port", properties["port"]))]

    def held_ports(self, resource: Resource) -> Collection[str]:
        return [resource.data["port"]] if resource.data.get("port") else []

    async def read(self, resource: Resource) -> Values | None:
        router_id, port_id = resource.data.get("router"), resource.data.get("port")
        for each in router.inside if (router := await router_of(resource, router_id)) else ():
            if each.port_id == (port_id or resource.id):
                end = f"port_id={port_id}" if port_id else f"subnet_id={each.subnet_id}"
                return {"id": f"{router_id}:{end}", "port_id": each.port_id, "subnet_id": each.subnet_id}
        return None

    async def make(self, step: Step, settings: Values) -> None:
        router, port = await settled(step, settings["router"]), settings["port"]
        has_port = any(each.port_id == port for each in router.inside)
        if has_port and not step.data.get("router"):
            raise ResourceFailed(f"router {router.record.name} has this port already")
        await step.save(**settings)
        key = router.record.id, step.project
        if not has_port:
            add = (
                requests.AddRouterPort(*key, port, keep=True)
                if port
                else requests.AddRouterSubnet(*key, settings["subnet"], id=step.id)
            )
            await finish(step, (await step.ask(add)).task_id)
        if aside := step.data.get("aside") or step.predecessor_data.get("aside"):
            await _put_back(step, aside, router.record.id)

    async def release(self, step: Step, successor: Values) -> None:
        """A subnet has one gateway. A router's subnets must not overlap, and a VM has one NIC on each network."""
        found, wanted = await self.read(step), await self.settings(step, successor)
        port = wanted["port"] and await first(step, ListPorts(step.project, id=wanted["port"]))
        subnets = {each.record.id: each.record for each in await step.ask(ListSubnets(step.project))}
        new = subnets.get(port.addresses[0].subnet_id if port and port.addresses else wanted["subnet"])
        if found and new and (old := subnets.get(found["subnet_id"])):
            is_near = old.network_id == new.network_id or ip_network(old.cidr).overlaps(ip_network(new.cidr))
            if old == new or (is_near and wanted["router"] == step.data["router"]):
                await super().release(step, successor)

    def clashes(self, found: Values, successor: Values) -> bool:
        return True

    async def delete(self, step: Step) -> None:
        if await self.read(step):
            with ignoring(ErrorKind.NOT_FOUND):
                await self._remove(step)
        await step.save(router=None)  # from now on, an equal interface is its replacement's

    async def _remove(self, step: Step) -> None:
        router = (await settled(step, step.data["router"])).record
        if found := await self.read(step):
            remove, end = (
                (requests.RemoveRouterPort, "port_id")
                if router.on_hosts
                else (requests.RemoveRouterSubnet, "subnet_id")
            )
            await finish(step, (await ask_patiently(step, remove(router.id, step.project, found[end]), InUse)).task_id)

    async def give_way(self, step: Step, found: Values, successor: Values) -> None:
        """Floating IPs and routes can't stay without the interface. They are set aside for the next one."""
        router = (await settled(step, step.data["router"])).record
        block = ip_network((await find(step, "neutron.subnet", found["subnet_id"])).cidr)
        routes = tuple(each for each in router.routes if ip_address(each[1]) in block)
        floating = [
            [each.record.id, each.record.port_id, each.fixed_address]
            for each in await step.ask(requests.ListFloatingIps(step.project, router_id=router.id))
            if each.fixed_address and ip_address(each.fixed_address) in block
        ]
        await step.save(aside=step.data.get("aside") or {"router": router.id, "routes": routes, "floating": floating})
        for floating_id, *_ in floating:
            await step.ask(requests.UpdateFloatingIp(floating_id, step.project, ""))
        if routes:
            await step.ask(requests.ChangeRoutes(router.id, step.project, removed=routes))
        await self.delete(step)


async def _put_back(step: Step, aside: Values, router_id: str) -> None:
    """As far as they fit: with another subnet or router, their own resources move them."""
    for floating_id, *target in aside["floating"]:
        with ignoring(ErrorKind.NOT_FOUND, ErrorKind.INVALID):
            if not (await find(step, "neutron.floatingip", floating_id)).router_id:
                await step.ask(requests.UpdateFloatingIp(floating_id, step.project, *target))
    if aside["routes"] and aside["router"] == router_id:
        with ignoring(ErrorKind.INVALID):
            await step.ask(
                requests.ChangeRoutes(router_id, step.project, tuple((to, by) for to, by in aside["routes"]))
            )
    await step.save(aside=None)


class ExtraRouteSet(NetworkType):
    """Static routes of a router on the libvirt hosts. The router's other routes stay."""

    name = "OS::Neutron::ExtraRouteSet"
    is_link = True
    properties = {"router": _ROUTER, "routes": updatable("list", "The routes.", default=[], items=ROUTE)}

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        return ROUTED

    def check(self, settings: Values) -> None:
        with blaming("routes"):
            _routes(settings)

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        if properties["routes"] and not (await offer_of(preview)).has_libvirt:
            raise BadProperty("only routers on libvirt hosts have static routes", "routes")
        return await super().demand(preview, properties, old)

    async def read(self, resource: Resource) -> Values | None:
        router = await router_of(resource, resource.data.get("router"))
        return {"router_id": router.record.id, "routes": router_view(router)["routes"]} if router else None

    async def make(self, step: Step, settings: Values) -> None:
        router = (await step.ask(requests.ShowRouter(settings["router"], step.project))).record
        own, wanted = {(to, by) for to, by in step.data.get("routes", ())}, _routes(settings)
        for destination, _ in sorted((wanted - own) & {*router.routes}):
            raise ResourceFailed(f"router {router.name} has the route to {destination} already; leave it out here")
        await step.save(router=router.id, routes=sorted(map(list, own | wanted)))
        if own or wanted:
            await step.ask(requests.ChangeRoutes(router.id, step.project, tuple(sorted(wanted)), tuple(sorted(own))))
            await step.save(routes=sorted(map(list, wanted)))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        return differences({"routes": _routes(settings)}, {"routes": _routes(settings) & _routes(found)})

    def clashes(self, found: Values, successor: Values) -> bool:
        return bool(found["router_id"] == successor["router"])

    async def delete(self, step: Step) -> None:
        if (found := await self.read(step)) and found["routes"]:
            await or_none(self.make(step, {"router": found["router_id"], "routes": []}))


def _routes(values: Values) -> set[tuple[str, str]]:
    return parse_routes(map(route_of, values["routes"]))


TYPES: Final = (RouterGateway(), RouterInterface(), ExtraRouteSet())
