"""The links of routers: gateways, interfaces and routes.

Problem: a link has no id of its own. An equal one may have been there before, or may belong to the link's replacement.

Idea: a link saves what it is about to add, and removes only that. Once it is removed, it gives up that claim, so a second
deletion leaves its replacement alone.

Invariants:
- A gateway that the router had before is not removed. A port or a route that it has from elsewhere is refused.
- An interface that makes way for its replacement first saves the floating IPs and routes that lead into its subnet, as
  `aside`. The next interface puts back those that fit.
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
from scheduler.stacks.types.lookups import (
    ask_with_retries,
    differences,
    find,
    ignoring,
    or_none,
    run_task,
    wait_for_task,
)
from scheduler.stacks.types.network.base import (
    ROUTE,
    NetworkType,
    at_property,
    first,
    offer_of,
    route_of,
    updatable,
)
from scheduler.stacks.types.network.networks import NETWORK
from scheduler.stacks.types.network.ports import SUBNET
from scheduler.stacks.types.network.routers import ROUTED, check_external, idle_router, router_of, set_gateway
from scheduler.transactions.operations import InUse

_ROUTER: Final = Property("string", "Its router.", required=True, old_names=("router_id",), refers_to="neutron.router")


def _has_outer_gateway(subnet: Values) -> bool:
    """Whether the `gateway_ip` in a subnet's properties lies outside its `cidr`. False if either is unknown or wrong."""
    with suppress(ValueError):  # a value is not known yet, or the subnet's own check words the error
        gateway = ip_address(subnet.get("gateway_ip") or "")
        return gateway not in ip_network(subnet.get("cidr") or "", strict=False)
    return False


class RouterGateway(NetworkType):
    """Puts a router on an external network. Newer templates use the router's `external_gateway_info`."""

    name = "OS::Neutron::RouterGateway"
    is_link = True
    properties = {"router": _ROUTER, "network": NETWORK}
    quotas = ("ports",)

    def provides(self, properties: Values) -> Iterable[Hashable]:
        """Return the key by which floating IPs and routes wait for a gateway."""
        return ["router gateway"]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the key of the subnets on the external network."""
        return [("subnet on", properties["network"])]

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the gateway's network is external. Raises BadProperty."""
        await check_external(preview, settings["network"], "network")

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the router's port on the external network for a plan."""
        router = await preview.key_of("neutron.router", properties["router"])
        network = await preview.key_of("neutron.network", properties["network"])
        return [PortDraft(router, network, role="gateway")]

    async def read(self, resource: Resource) -> Values | None:
        """Return the gateway's attributes, or None if the saved router is gone or no longer on the saved network."""
        router = await router_of(resource, resource.data.get("router"))
        if router is None or router.record.network_id != resource.data["network"]:
            return None
        return {"id": f"{router.record.id}:{router.record.network_id}", "router_id": router.record.id}

    async def make(self, step: Step, settings: Values) -> None:
        """Put the router on the external network, and save whether this resource has done so.

        Raises ResourceFailed if the router is on another one.
        """
        router = (await idle_router(step, settings["router"])).record
        if router.network_id not in ("", settings["network"]):
            raise ResourceFailed(f"router {router.name} is on another external network; remove that gateway first")
        await step.save(**settings, is_own=step.data.get("is_own") or not router.network_id)
        await set_gateway(step, router.id, Gateway(settings["network"]))

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement is for the same router, which can have only one gateway."""
        return bool(found["router_id"] == successor["router"])

    async def delete(self, step: Step) -> None:
        """Take the router off the external network, if this resource has put it there."""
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
        """Return the key by which floating IPs and routes wait for an interface."""
        return ["router interface"]

    def check(self, settings: Values) -> None:
        """Check that the interface names either a subnet or a port. Raises BadProperty."""
        if bool(settings["subnet"]) == bool(settings["port"]):
            raise BadProperty("a router interface needs either subnet or port")

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that a router can be the gateway of a planned subnet. A new interface to a subnet counts as a port."""
        await super().demand(preview, properties, old)
        _, subnet = preview.planned(properties["subnet"]) or (None, {})
        if subnet.get("gateway_ip") == "":
            raise BadProperty("the subnet has no gateway address; give it one, or connect a port", "subnet")
        if _has_outer_gateway(subnet):
            raise BadProperty("the subnet's gateway is not a host address of it; change it, or use a port", "subnet")
        if subnet.get("ip_version") == 6 and not (await offer_of(preview)).has_libvirt:
            raise BadProperty("only routers on libvirt hosts have IPv6", "subnet")
        gets_port = bool(properties["subnet"]) and not old
        return Demand({"ports": int(gets_port)})

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the link between the router and its subnet or port for a plan."""
        router = await preview.key_of("neutron.router", properties["router"])
        subnet = await preview.key_of("neutron.subnet", properties["subnet"])
        port = await preview.key_of("neutron.port", properties["port"])
        return [InterfaceDraft(router, subnet, port)]

    def held_ports(self, resource: Resource) -> Collection[str]:
        """Return the id of the existing port that the interface uses, if it was given one."""
        return [resource.data["port"]] if resource.data.get("port") else []

    async def read(self, resource: Resource) -> Values | None:
        """Return the interface's id, port and subnet, or None if the saved router does not have it."""
        router_id = resource.data.get("router")
        port_id = resource.data.get("port")
        router = await router_of(resource, router_id)
        if not router:
            return None
        for each in router.inside:
            if each.port_id == (port_id or resource.id):
                end = f"port_id={port_id}" if port_id else f"subnet_id={each.subnet_id}"
                return {"id": f"{router_id}:{end}", "port_id": each.port_id, "subnet_id": each.subnet_id}
        return None

    async def make(self, step: Step, settings: Values) -> None:
        """Connect the router to the subnet or port. Then put back the floating IPs and routes that were set aside."""
        router = await idle_router(step, settings["router"])
        router_id = router.record.id
        port = settings["port"]
        has_port = any(each.port_id == port for each in router.inside)
        if has_port and not step.data.get("router"):
            raise ResourceFailed(f"router {router.record.name} has this port already")
        await step.save(**settings)
        if not has_port:
            if port:
                await run_task(step, requests.AddRouterPort(router_id, step.project, port, keep=True))
            else:
                await run_task(step, requests.AddRouterSubnet(router_id, step.project, settings["subnet"], id=step.id))
        if aside := step.data.get("aside") or step.predecessor_data.get("aside"):
            await _put_back(step, aside, router_id)

    async def release(self, step: Step, successor: Values) -> None:
        """Remove the interface if its replacement can't exist beside it.

        A subnet has one gateway. A router's subnets must not overlap, and a VM has one NIC on each network.
        """
        found = await self.read(step)
        wanted = await self.settings(step, successor)
        new_subnet_id = wanted["subnet"]
        if wanted["port"]:
            port = await first(step, ListPorts(step.project, id=wanted["port"]))
            if port and port.addresses:
                new_subnet_id = port.addresses[0].subnet_id
        subnets = {each.record.id: each.record for each in await step.ask(ListSubnets(step.project))}
        new = subnets.get(new_subnet_id)
        old = subnets.get(found["subnet_id"]) if found else None
        if not old or not new:
            return
        is_near = old.network_id == new.network_id or ip_network(old.cidr).overlaps(ip_network(new.cidr))
        if old == new or (is_near and wanted["router"] == step.data["router"]):
            await super().release(step, successor)

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Return True, because `release` has already decided that both can't exist."""
        return True

    async def delete(self, step: Step) -> None:
        """Remove the interface if the saved router has it, and forget the router."""
        if await self.read(step):
            with ignoring(ErrorKind.NOT_FOUND):
                await self._remove(step)
        await step.save(router=None)  # from now on, an equal interface is its replacement's

    async def _remove(self, step: Step) -> None:
        """Wait until the router is idle, and remove the interface from it. It retries for a while if that is in use."""
        router = (await idle_router(step, step.data["router"])).record
        found = await self.read(step)
        if not found:
            return
        request: requests.RemoveRouterPort | requests.RemoveRouterSubnet
        if router.on_hosts:
            request = requests.RemoveRouterPort(router.id, step.project, found["port_id"])
        else:
            request = requests.RemoveRouterSubnet(router.id, step.project, found["subnet_id"])
        answer = await ask_with_retries(step, request, InUse)
        await wait_for_task(step, answer.task_id)

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Delete the interface, after removing the floating IPs and routes that lead into its subnet.

        They can't stay without it. They are saved as `aside`, for the next interface to put back.
        """
        router = (await idle_router(step, step.data["router"])).record
        subnet = await find(step, "neutron.subnet", found["subnet_id"])
        block = ip_network(subnet.cidr)
        routes = tuple((to, by) for to, by in router.routes if ip_address(by) in block)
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
    """Restore the floating IPs and routes that an earlier interface set aside, as far as they fit.

    With another subnet or router, their own resources move them.
    """
    for floating_id, *target in aside["floating"]:
        with ignoring(ErrorKind.NOT_FOUND, ErrorKind.INVALID):
            floating = await find(step, "neutron.floatingip", floating_id)
            if not floating.router_id:
                await step.ask(requests.UpdateFloatingIp(floating_id, step.project, *target))
    if aside["routes"] and aside["router"] == router_id:
        routes = tuple((to, by) for to, by in aside["routes"])
        with ignoring(ErrorKind.INVALID):
            await step.ask(requests.ChangeRoutes(router_id, step.project, routes))
    await step.save(aside=None)


class ExtraRouteSet(NetworkType):
    """Static routes of a router on the libvirt hosts. The router's other routes stay."""

    name = "OS::Neutron::ExtraRouteSet"
    is_link = True
    properties = {"router": _ROUTER, "routes": updatable("list", "The routes.", default=[], items=ROUTE)}

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys of the routers' interfaces and gateways, through which the next hops are reached."""
        return ROUTED

    def check(self, settings: Values) -> None:
        """Check that the routes can be parsed. Raises BadProperty."""
        with at_property("routes"):
            _routes(settings)

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that the cloud has libvirt hosts for the routes, and then the references. Raises BadProperty."""
        if properties["routes"] and not (await offer_of(preview)).has_libvirt:
            raise BadProperty("only routers on libvirt hosts have static routes", "routes")
        return await super().demand(preview, properties, old)

    async def read(self, resource: Resource) -> Values | None:
        """Return the saved router's id and all of its routes, or None if it is gone."""
        router = await router_of(resource, resource.data.get("router"))
        return {"router_id": router.record.id, "routes": router_view(router)["routes"]} if router else None

    async def make(self, step: Step, settings: Values) -> None:
        """Replace this set's earlier routes on the router with the wanted ones. Other routes stay.

        Raises ResourceFailed if the router has a wanted route from elsewhere.
        """
        router = (await step.ask(requests.ShowRouter(settings["router"], step.project))).record
        own = {(to, by) for to, by in step.data.get("routes", ())}
        wanted = _routes(settings)
        if taken := (wanted - own) & set(router.routes):
            destination, _ = min(taken)
            raise ResourceFailed(f"router {router.name} has the route to {destination} already; leave it out here")
        await step.save(router=router.id, routes=sorted(map(list, own | wanted)))
        if own or wanted:
            await step.ask(requests.ChangeRoutes(router.id, step.project, tuple(sorted(wanted)), tuple(sorted(own))))
            await step.save(routes=sorted(map(list, wanted)))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Report it if the router lacks one of the set's routes. Its other routes don't count."""
        wanted = _routes(settings)
        return differences({"routes": wanted}, {"routes": wanted & _routes(found)})

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement is for the same router."""
        return bool(found["router_id"] == successor["router"])

    async def delete(self, step: Step) -> None:
        """Remove the routes that this set has added to the router."""
        found = await self.read(step)
        if found and found["routes"]:
            await or_none(self.make(step, {"router": found["router_id"], "routes": []}))


def _routes(values: Values) -> set[tuple[str, str]]:
    """Parse the `routes` of settings or attributes into pairs of a destination and a next hop. Raises RequestError."""
    return parse_routes(map(route_of, values["routes"]))


TYPES: Final = (RouterGateway(), RouterInterface(), ExtraRouteSet())
