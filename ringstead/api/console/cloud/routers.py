"""Routers and floating IP addresses."""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Badge, Cell, Code, Done, Field, Form, Link, Page, Table
from ringstead.api.console.frame.visit import Visit
from scheduler.lifecycle.display_names import displayed
from scheduler.service import routers
from scheduler.service.networks import ListSubnets

routes = Routes()

_ROUTERS: Final = "/networks/routers"
_FLOATING: Final = "/networks/floating-ips"


def _state(router: routers.RouterDetails) -> Cell:
    if router.starting:
        return Badge("starting", "busy")
    return (Badge("not ready", "warn"), router.problem) if router.problem else Badge("active", "good")


@routes.page(_ROUTERS, "Routers", cloud("router.list"))
async def all_routers(visit: Visit) -> Page:
    table = Table(
        await visit.ask(routers.ListRouters(things.scope(visit))),
        {
            "Name": lambda one: (
                displayed(one.record) if one.record.on_hosts else things.link(one.record, "/servers/show")
            ),
            **things.project_column(visit),
            "State": _state,
            "External network": lambda one: (one.network, Code(one.address)),
            "Subnets": lambda one: tuple(Code(subnet.cidr) for subnet in one.subnets),
        },
        empty="No routers. A router connects subnets to an external network.",
        key=lambda one: key_of(one.record),
        actions=[f"{_ROUTERS}/{verb}" for verb in ("add-subnet", "remove-subnet", "edit", "delete")],
        offers=lambda one, path: bool(one.subnets) or not path.endswith("remove-subnet"),
    )
    return Page("Networks", [table], buttons=things.list_buttons(visit, f"{_ROUTERS}/create"), tabs=TABS)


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
        select("image", "Image", default | await things.image_choices(visit), advanced=True),
        select("flavor", "Flavor", default | await things.flavor_choices(visit), advanced=True),
        select("zone", "Zone", await things.zone_choices(visit), advanced=True),
        Field("address", "External address", advanced=True),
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
    router = things.the_named(
        visit, [one.record for one in await visit.ask(routers.ListRouters(things.project_of(visit)))]
    )
    external = {"": "None"} | await things.network_choices(visit, external=True)
    return Form(
        [things.name_field(displayed(router)), select("external", "External network", external, router.network_id)],
        submit="Save",
    )


@routes.action(f"{_ROUTERS}/edit", "Edit", cloud("router.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    name, external = visit.text("new_name"), visit.text("external", "")
    found = await visit.ask(routers.ListRouters(things.project_of(visit)))
    router = things.the_named(visit, [one.record for one in found])
    gateway = None if external == router.network_id else routers.Gateway(external)
    tasks = await visit.ask(routers.UpdateRouter(*target(visit), name, gateway))
    return Done(f"Change router {name}", task_id=max(tasks, default=None))


@routes.action(f"{_ROUTERS}/delete", "Delete", cloud("router.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    work = await visit.ask(routers.DeleteRouter(*target(visit)))
    return Done(f"Delete router {work.record.name}", task_id=work.task_id)


# --------------------------------------------------------------------------------------------------------- floating IPs


@routes.page(_FLOATING, "Floating IPs", cloud("floating-ip.list"))
async def floating_ips(visit: Visit) -> Page:
    table = Table(
        await visit.ask(routers.ListFloatingIps(things.scope(visit))),
        {
            "Address": lambda one: Code(one.record.name, copy=True),
            **things.project_column(visit),
            "Network": lambda one: one.network,
            "Server": lambda one: (
                Link(one.server, "/servers/show", {"name": one.server, "project": one.record.project})
                if one.server_id
                else one.server
            ),
            "Fixed address": lambda one: Code(one.fixed_address),
            "Router": lambda one: (one.router, one.problem),
        },
        empty="No floating IPs. One makes a server behind a router reachable from outside.",
        key=lambda one: key_of(one.record),
        actions=[f"{_FLOATING}/{verb}" for verb in ("attach", "detach", "delete")],
        offers=lambda one, path: not path.endswith("/delete" if one.record.router_id else "/detach"),
    )
    return Page("Networks", [table], buttons=things.list_buttons(visit, f"{_FLOATING}/create"), tabs=TABS)


async def _allocate_form(visit: Visit) -> Form:
    network = select("network", "External network", await things.network_choices(visit, external=True))
    return Form([network, Field("address", "Address", help="Empty means any free one.")])


@routes.action(f"{_FLOATING}/create", "Allocate address", cloud("floating-ip.create"), form=_allocate_form)
async def allocate(visit: Visit) -> Done:
    made = await visit.ask(routers.CreateFloatingIp(visit.text("address", ""), visit.project, visit.text("network")))
    return Done(f"Allocated {made.name}")


async def _attach_form(visit: Visit) -> Form:
    fixed = Field("fixed", "Fixed address", help="If the server has several.", advanced=True)
    return Form([select("server", "Server", await things.server_choices(visit)), fixed])


@routes.action(f"{_FLOATING}/attach", "Attach", cloud("floating-ip.attach"), form=_attach_form)
async def attach(visit: Visit) -> Done:
    record = await visit.ask(routers.AttachFloatingIp(*target(visit), visit.text("server"), visit.text("fixed", "")))
    return Done(f"Attached {record.name}")


@routes.action(f"{_FLOATING}/detach", "Detach", cloud("floating-ip.detach"), bulk=True)
async def detach(visit: Visit) -> Done:
    return Done(f"Detached {(await visit.ask(routers.DetachFloatingIp(*target(visit)))).name}")


@routes.action(f"{_FLOATING}/delete", "Release", cloud("floating-ip.delete"), danger=True, bulk=True)
async def release(visit: Visit) -> Done:
    return Done(f"Released {(await visit.ask(routers.DeleteFloatingIp(*target(visit)))).name}")
