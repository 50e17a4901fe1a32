"""Routers with their static routes, and floating IP addresses with their port forwardings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Table,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import port_range
from scheduler.answers.networks import FloatingIpDetails, ForwardingDetails, Gateway, RouterDetails
from scheduler.networks.operations.fabric import is_libvirt_only
from scheduler.networks.operations.port_forwarding import Forwarding
from scheduler.records.network.networks import FloatingIpRecord, PortForwardingRecord
from scheduler.requests import routers
from scheduler.requests.networks import ListSubnets
from scheduler.transactions.display_names import displayed

routes = Routes()

_ROUTERS: Final = "/networks/routers"
_FLOATING: Final = "/networks/floating-ips"
_ACTIONS: Final = tuple(f"{_ROUTERS}/{verb}" for verb in ("add-subnet", "remove-subnet", "edit", "delete"))


def router_state(router: RouterDetails) -> Badge:
    """Return a router's badge. It is active only if its host or its agent has said so."""
    if router.starting:
        return Badge("starting", "busy")
    return Badge("not ready", "warn") if router.problem else Badge("active", "good")


def _offers(router: RouterDetails, path: str) -> bool:
    return bool(router.subnets) or not path.endswith("remove-subnet")


@routes.page(_ROUTERS, "Routers", cloud("router.list"))
async def all_routers(visit: Visit) -> Page:
    table = Table(
        await visit.ask(routers.ListRouters(things.scope(visit))),
        {
            "Name": lambda one: things.link(one.record, f"{_ROUTERS}/show"),
            **things.project_column(visit),
            "State": lambda one: (router_state(one), "" if one.starting else one.problem),
            "External network": lambda one: (one.network, Code(one.address)),
            "Subnets": lambda one: tuple(Code(subnet.cidr) for subnet in one.subnets),
        },
        empty="No routers. A router connects subnets to an external network.",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
        offers=_offers,
    )
    blocks = await with_hint(visit, table, routers.ListRouters, "routers")
    return Page("Networks", blocks, buttons=things.list_buttons(visit, f"{_ROUTERS}/create"), tabs=TABS)


@routes.page(f"{_ROUTERS}/show", "Router", cloud("router.show"))
async def show(visit: Visit) -> Page:
    router = await visit.ask(routers.ShowRouter(*things.shown(visit)))
    record, key = router.record, key_of(router.record)
    own = {each.subnet_id: each.address for each in router.inside}
    subnets = Table(
        router.subnets,
        {
            "Name": lambda one: Link(displayed(one), "/networks/show", {"name": one.network_id}),
            "Addresses": lambda one: Code(one.cidr),
            "The router's address": lambda one: Code(own[one.id]),
        },
        title="Subnets",
        empty="No subnets are connected.",
        name="subnet-",
    )
    blocks: list[Block] = [Notice("It is not ready", "warn", [router.problem])] if router.problem else []
    blocks += [_facts(router), subnets]
    if record.on_hosts:
        floating = await visit.ask(routers.ListFloatingIps(record.project, router_id=record.id))
        blocks += [_static_routes(router), _forwardings(list(floating))]
    return Page(
        displayed(record),
        blocks,
        subtitle=(router_state(router), record.description),
        buttons=[Button(path, key) for path in _ACTIONS if _offers(router, path)],
        crumbs=[Link("Routers", _ROUTERS)],
    )


def _facts(router: RouterDetails) -> Block:
    record = router.record
    on_hosts = f"host {router.host}" if router.host else "the libvirt hosts"
    facts: dict[str, Cell] = {
        "Runs on": on_hosts if record.on_hosts else ("the server", things.link(record, "/servers/show")),
        "External network": router.network and Link(router.network, "/networks/show", {"name": record.network_id}),
        "External addresses": tuple(Code(each.address, copy=True) for each in router.outside),
        "Source NAT": router.network and ("on" if record.snat else "off"),
        "ID": Code(record.id),
    }
    return Facts("", facts)


def _static_routes(router: RouterDetails) -> Block:
    key = key_of(router.record)
    return Table(
        router.record.routes,
        {"Destination": lambda one: Code(one[0]), "Next hop": lambda one: Code(one[1])},
        title="Static routes",
        empty="No static routes.",
        key=lambda one: {**key, "destination": one[0], "next_hop": one[1]},
        actions=[f"{_ROUTERS}/route/remove"],
        buttons=[Button(f"{_ROUTERS}/route/add", key)],
        name="route-",
    )


async def _subnet_choices(visit: Visit, router_id: str = "") -> things.Choices:
    """The project's inner subnets whose gateway this router is, or no router is."""
    project, external = things.project_of(visit), await things.network_choices(visit, external=True)
    routed = {
        subnet.id: one.record.id for one in await visit.ask(routers.ListRouters(project)) for subnet in one.subnets
    }
    subnets = [one.record for one in await visit.ask(ListSubnets(project))]
    own = [one for one in subnets if one.project == project and one.network_id not in external]
    return {one.id: f"{one.name} ({one.cidr})" for one in own if routed.get(one.id, "") == router_id}


async def _create_form(visit: Visit) -> Form:
    external, default = await things.network_choices(visit, external=True), {"": "The cloud's default for routers"}
    fields = [
        things.name_field("router"),
        select("external", "External network", external | {"": "None"}, next(iter(external), "")),
        Field("subnets", "Subnets", "checkboxes", choices=await _subnet_choices(visit)),
        Field("address", "External address", advanced=True),
    ]
    if is_libvirt_only(things.pools_of(visit)):
        return Form(fields)
    fields += [
        select("image", "Image", default | await things.image_choices(visit), advanced=True),
        select("flavor", "Flavor", default | await things.flavor_choices(visit), advanced=True),
        select("zone", "Zone", await things.zone_choices(visit), advanced=True),
    ]
    return Form(fields, "Image, flavor and zone apply only if the router runs as a server.")


@routes.action(f"{_ROUTERS}/create", "Create router", cloud("router.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    external, flavor, image, address, zone = (
        visit.text(name, "") for name in ("external", "flavor", "image", "address", "zone")
    )
    name, subnets = visit.text("new_name"), tuple(visit.all("subnets"))
    work = await visit.ask(routers.CreateRouter(name, visit.project, external, flavor, image, subnets, address, zone))
    return Done(f"Create router {name}", task_id=work.task_id)


async def _subnet_form(visit: Visit) -> Form:
    router_id = visit.exact("name") if visit.path.endswith("remove-subnet") else ""
    return Form([select("subnet", "Subnet", await _subnet_choices(visit, router_id))])


@routes.action(f"{_ROUTERS}/add-subnet", "Connect subnet", cloud("router.add-subnet"), form=_subnet_form)
async def add_subnet(visit: Visit) -> Done:
    work = await visit.ask(routers.AddRouterSubnet(*target(visit), visit.text("subnet")))
    return Done(f"Connect a subnet to {work.record.name}", task_id=work.task_id)


@routes.action(f"{_ROUTERS}/remove-subnet", "Disconnect subnet", cloud("router.remove-subnet"), form=_subnet_form)
async def remove_subnet(visit: Visit) -> Done:
    work = await visit.ask(routers.RemoveRouterSubnet(*target(visit), visit.text("subnet")))
    return Done(f"Disconnect a subnet from {work.record.name}", task_id=work.task_id)


async def _edit_form(visit: Visit) -> Form:
    router = things.the_named(visit, [one.record for one in await things.candidates(visit, routers.ListRouters)])
    external = {"": "None"} | await things.network_choices(visit, external=True)
    return Form(
        [things.name_field(displayed(router)), select("external", "External network", external, router.network_id)],
        submit="Save",
    )


@routes.action(f"{_ROUTERS}/edit", "Edit", cloud("router.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    name, external = visit.text("new_name"), visit.text("external", "")
    found = await things.candidates(visit, routers.ListRouters)
    router = things.the_named(visit, [one.record for one in found])
    gateway = None if external == router.network_id else Gateway(external)
    tasks = await visit.ask(routers.UpdateRouter(*target(visit), name, gateway))
    return Done(f"Change router {name}", task_id=max(tasks, default=None))


@routes.action(f"{_ROUTERS}/delete", "Delete", cloud("router.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    work = await visit.ask(routers.DeleteRouter(*target(visit)))
    return Done(f"Delete router {work.record.name}", task_id=work.task_id, go=url(_ROUTERS))


_ROUTE: Final = Form(
    [
        Field("destination", "Destination", required=True, help="Such as 192.168.7.0/24."),
        Field("next_hop", "Next hop", required=True, help="An address in one of the router's subnets."),
    ]
)


@routes.action(f"{_ROUTERS}/route/add", "Add route", cloud("router.routes"), form=_ROUTE)
async def add_route(visit: Visit) -> Done:
    route = (visit.text("destination"), visit.text("next_hop"))
    await visit.ask(routers.ChangeRoutes(*target(visit), added=(route,)))
    return Done(f"Added the route to {route[0]}")


@routes.action(f"{_ROUTERS}/route/remove", "Remove route", cloud("router.routes"), danger=True, bulk=True)
async def remove_route(visit: Visit) -> Done:
    route = (visit.text("destination"), visit.text("next_hop"))
    await visit.ask(routers.ChangeRoutes(*target(visit), removed=(route,)))
    return Done(f"Removed the route to {route[0]}")


# --------------------------------------------------------------------------------------------------------- floating IPs


def _leads_to(floating: FloatingIpDetails) -> Cell:
    if floating.server_id:
        return Link(floating.server, "/servers/show", {"name": floating.server_id, "project": floating.record.project})
    return "port forwarding" if floating.forwardings else floating.server


def _ports_text(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _forwardings(
    floating: Sequence[FloatingIpDetails],
) -> Table[tuple[FloatingIpRecord, ForwardingDetails]]:
    def outside(address: FloatingIpRecord, one: PortForwardingRecord) -> Cell:
        return Code(f"{address.name}:{_ports_text(one.external_min, one.external_max)}")

    def inside(one: ForwardingDetails) -> Cell:
        return Code(f"{one.fixed_address}:{_ports_text(one.record.internal_min, one.record.internal_max)}")

    return Table(
        [(each.record, one) for each in floating for one in each.forwardings],
        {
            "From": lambda pair: outside(pair[0], pair[1].record),
            "Protocol": lambda pair: pair[1].record.protocol.upper(),
            "To": lambda pair: inside(pair[1]),
            "Server": lambda pair: pair[1].server,
        },
        title="Port forwarding",
        empty="No ports are forwarded. Choose Forward ports in the menu of a floating IP.",
        key=lambda pair: {**key_of(pair[0]), "forwarding": pair[1].record.id},
        actions=[f"{_FLOATING}/unforward"],
        name="forwarding-",
    )


@routes.page(_FLOATING, "Floating IPs", cloud("floating-ip.list"))
async def floating_ips(visit: Visit) -> Page:
    def offers(one: FloatingIpDetails, path: str) -> bool:
        applies = {
            "attach": not one.forwardings,
            "forward": not one.record.port_id and things.has_libvirt(visit),
            "detach": bool(one.record.port_id),
            "delete": not one.record.router_id,
        }
        return applies[path.rpartition("/")[2]]

    found = await visit.ask(routers.ListFloatingIps(things.scope(visit)))
    table = Table(
        found,
        {
            "Address": lambda one: Code(one.record.name, copy=True),
            **things.project_column(visit),
            "Network": lambda one: one.network,
            "Leads to": _leads_to,
            "Fixed address": lambda one: Code(one.fixed_address),
            "Router": lambda one: (one.router, one.problem),
        },
        empty="No floating IPs. A floating IP makes a server behind a router reachable from outside.",
        key=lambda one: key_of(one.record),
        actions=[f"{_FLOATING}/{verb}" for verb in ("attach", "forward", "detach", "delete")],
        offers=offers,
    )
    forwardings = _forwardings(found)
    blocks = await with_hint(visit, table, routers.ListFloatingIps, "floating IPs")
    return Page(
        "Networks",
        [*blocks, forwardings] if forwardings.items else blocks,
        buttons=things.list_buttons(visit, f"{_FLOATING}/create"),
        tabs=TABS,
    )


async def _allocate_form(visit: Visit) -> Form:
    network = select("network", "External network", await things.network_choices(visit, external=True))
    return Form([network, Field("address", "Address", help="Empty means any free one.")])


@routes.action(f"{_FLOATING}/create", "Allocate address", cloud("floating-ip.create"), form=_allocate_form)
async def allocate(visit: Visit) -> Done:
    made = await visit.ask(routers.CreateFloatingIp(visit.text("address", ""), visit.project, visit.text("network")))
    return Done(f"Allocated {made.name}")


async def _attach_form(visit: Visit) -> Form:
    fixed = Field("fixed", "Fixed address", help="Needed if the server has several addresses.", advanced=True)
    return Form([select("server", "Server", await things.server_choices(visit)), fixed])


@routes.action(f"{_FLOATING}/attach", "Attach", cloud("floating-ip.attach"), form=_attach_form)
async def attach(visit: Visit) -> Done:
    record = await visit.ask(routers.AttachFloatingIp(*target(visit), visit.text("server"), visit.text("fixed", "")))
    return Done(f"Attached {record.name}")


async def _forward_form(visit: Visit) -> Form:
    fields = [
        select("protocol", "Protocol", {"tcp": "TCP", "udp": "UDP"}),
        Field("external", "Ports of the floating IP", required=True, help="Such as 2222, or 8000-8010."),
        *(await _attach_form(visit)).fields,
        Field(
            "internal",
            "Ports of the server",
            help="One port, or a range of the same length. Empty means the same ports.",
        ),
    ]
    return Form(fields, "The server's security groups must admit the connections.")


@routes.action(f"{_FLOATING}/forward", "Forward ports", cloud("floating-ip.forward"), form=_forward_form)
async def forward(visit: Visit) -> Done:
    if (external := port_range(visit, "external")) is None:
        raise Refused("Enter the ports to forward.", field="external")
    internal, server, fixed = port_range(visit, "internal"), visit.text("server"), visit.text("fixed", "")
    wanted = Forwarding(visit.text("protocol"), external, internal, server=server, fixed_address=fixed)
    await visit.ask(routers.AddPortForwarding(*target(visit), wanted))
    return Done(f"Forwarded {wanted.protocol.upper()} {_ports_text(*external)}")


@routes.action(f"{_FLOATING}/unforward", "Stop forwarding", cloud("floating-ip.unforward"), danger=True, bulk=True)
async def unforward(visit: Visit) -> Done:
    record = await visit.ask(routers.RemovePortForwarding(*target(visit), visit.exact("forwarding")))
    return Done(f"Removed a port forwarding of {record.name}")


@routes.action(f"{_FLOATING}/detach", "Detach", cloud("floating-ip.detach"), bulk=True)
async def detach(visit: Visit) -> Done:
    return Done(f"Detached {(await visit.ask(routers.DetachFloatingIp(*target(visit)))).name}")


@routes.action(f"{_FLOATING}/delete", "Release", cloud("floating-ip.delete"), danger=True, bulk=True)
async def release(visit: Visit) -> Done:
    return Done(f"Released {(await visit.ask(routers.DeleteFloatingIp(*target(visit)))).name}")
