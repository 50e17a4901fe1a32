"""Networks, their subnets and their ports."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Code,
    Done,
    Field,
    Form,
    Link,
    Meter,
    Notice,
    Page,
    Refused,
    Table,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.networking.subnets import NewNetwork, NewSubnet, SubnetChange
from scheduler.records.networks import NetworkRecord, Protection
from scheduler.service import networks, ports

routes = Routes()

TABS: Final = (
    Link("Networks", "/networks"),
    Link("Routers", "/networks/routers"),
    Link("Floating IPs", "/networks/floating-ips"),
    Link("Security groups", "/networks/security-groups"),
)
_ACTIONS: Final = ("/networks/subnet/create", "/networks/edit", "/networks/extend", "/networks/delete")
_PROTECTIONS: Final = {
    "anti-spoofing": "Anti-spoofing: servers send only from their own addresses",
    "security-groups": "Security groups: only allowed traffic passes",
    "none": "None",
}
_PLENTY: Final = 1 << 32


def _offers(visit: Visit, network: NetworkRecord, path: str = "") -> bool:
    return (visit.admin or network.project == visit.project) and (path != "/networks/extend" or bool(network.vlan))


def _properties(network: NetworkRecord) -> tuple[Cell, ...]:
    marks = {f"VLAN {network.vlan}": network.vlan, "shared": network.shared, "external": network.external}
    return tuple(Badge(mark) for mark, on in marks.items() if on)


@routes.page("/networks", "Networks", cloud("network.list"), menu=Menu("Compute", "globe-alt", 35))
async def all_networks(visit: Visit) -> Page:
    table = Table(
        await visit.ask(networks.ListNetworks(things.scope(visit))),
        {
            "Name": lambda one: Link(displayed(one.record), "/networks/show", {"name": one.record.id}),
            **things.project_column(visit),
            "State": lambda one: things.state_badge(one.record.state),
            "Subnets": lambda one: tuple(Code(subnet.record.cidr) for subnet in one.subnets),
            "Protection": lambda one: one.record.protection.value,
            "Properties": lambda one: _properties(one.record),
        },
        empty="No networks yet. Without one, servers join their pool's default network.",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
        offers=lambda one, path: _offers(visit, one.record, path),
    )
    return Page("Networks", [table], buttons=things.list_buttons(visit, "/networks/create"), tabs=TABS)


def _use(subnet: networks.SubnetDetails) -> Cell:
    count = subnet.used_count + subnet.free_count
    return Meter(subnet.used_count / max(1, count), f"{subnet.used_count:,}" + f" of {count:,}" * (count < _PLENTY))


@routes.page("/networks/show", "Network", cloud("network.show"))
async def show(visit: Visit) -> Page:
    network = await visit.ask(networks.ShowNetwork(*things.shown(visit)))
    record = network.record
    subnets = Table(
        network.subnets,
        {
            "Name": lambda one: displayed(one.record),
            "Addresses": lambda one: Code(one.record.cidr),
            "Gateway": lambda one: Code(one.record.gateway),
            "DNS servers": lambda one: tuple(map(Code, one.record.dns)),
            "In use": _use,
        },
        title="Subnets",
        empty="No subnets: guests need your DHCP server.",
        key=lambda one: key_of(one.record),
        actions=["/networks/subnet/edit", "/networks/subnet/delete"] if _offers(visit, record) else [],
        name="subnet-",
    )
    found = await visit.ask(ports.ListPorts("" if visit.admin else visit.project))
    by_mac = {one.record.mac: one.record for one in found}

    def holder(user: networks.NetworkUser) -> Cell:
        port = by_mac.get(user.mac)
        if port is None or not port.server_id:
            return user.server or "floating IP"
        return Link(user.server, "/servers/show", {"name": port.server_id})

    users = Table(
        network.users,
        {"Address": lambda one: Code(one.address or one.mac), "Used by": holder, "MAC": lambda one: Code(one.mac)},
        title="Addresses in use",
        empty="Nothing is on this network.",
        key=lambda one: key_of(by_mac[one.mac]) if one.mac in by_mac else {},
        actions=["/networks/port/delete"],
        offers=lambda one, _: one.mac in by_mac and not by_mac[one.mac].server_id,
    )
    notices: list[Block] = [Notice("Some hosts can't use it", "warn", network.obstacles)] if network.obstacles else []
    return Page(
        displayed(record),
        [*notices, subnets, users],
        subtitle=(things.state_badge(record.state), *_properties(record), f"Protection: {record.protection.value}"),
        buttons=[Button(path, key_of(record)) for path in _ACTIONS if _offers(visit, record, path)],
        crumbs=[Link("Networks", "/networks")],
    )


async def _subnet_fields(visit: Visit) -> list[Field]:
    taken = [ip_network(one.record.cidr) for one in await visit.ask(networks.ListSubnets(things.project_of(visit)))]
    blocks = ip_network("10.10.0.0/16").subnets(new_prefix=24)
    free = next((str(block) for block in blocks if not any(map(block.overlaps, taken))), "")
    return [
        Field("cidr", "Subnet", value=free, help="IPv4 or IPv6, in CIDR notation."),
        Field("dns", "DNS servers", help="Separated by commas."),
        Field("gateway", "Gateway", help="Empty means the first address. Write none for no gateway.", advanced=True),
        Field("range_start", "First address to allocate", advanced=True),
        Field("range_end", "Last address to allocate", advanced=True),
    ]


def _new_subnet(visit: Visit) -> NewSubnet:
    gateway = visit.text("gateway", "").lower()
    ends = (visit.text("range_start", ""), visit.text("range_end", ""))
    return NewSubnet(visit.text("cidr"), "" if gateway == "none" else gateway or None, *ends, words(visit, "dns"))


def _sharing_fields(shared: bool = False, external: bool = False) -> list[Field]:
    return [
        Field("shared", "Shared: every project can put servers on it", "checkbox", value=shared),
        Field("external", "External: for routers and floating IPs", "checkbox", value=external),
    ]


async def _create_form(visit: Visit) -> Form:
    taken = (await things.network_choices(visit)).values()
    fields = [things.name_field(things.free_name("network", taken)), *await _subnet_fields(visit)]
    if not visit.admin:
        return Form(fields)
    physical = [
        Field("vlan", "VLAN", "number", help="Your switches must carry it. Empty takes one of the projects' VLANs."),
        Field("pool_network", "Or an existing network of the pools", advanced=True),
        Field("device", "Interface of the VLAN", help="Such as eth1.", advanced=True),
        select("protection", "Protection", {"": "The cloud's default"} | _PROTECTIONS),
    ]
    return Form([*fields, *physical, *_sharing_fields()])


@routes.action("/networks/create", "Create network", cloud("network.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    name, subnet = visit.text("new_name"), _new_subnet(visit) if visit.text("cidr", "") else None
    vlan = visit.integer("vlan") if visit.text("vlan", "") else None
    pool_network, device, protection = (visit.text(field, "") for field in ("pool_network", "device", "protection"))
    sharing = (visit.flag("shared"), visit.flag("external"))
    if vlan is not None or pool_network:
        wanted = NewNetwork(pool_network, vlan, device, things.member_of(visit, "protection", Protection), *sharing)
        made = await visit.ask(
            networks.CreateNetwork(name, visit.project, wanted, subnet, usual_protection=not protection)
        )
    elif device or protection not in ("", "none"):
        raise Refused("To choose the interface or the protection, also name the VLAN.", field="vlan")
    else:
        made = await visit.ask(networks.CreateProjectNetwork(name, visit.project, subnet, not protection, *sharing))
    return Done(f"Create network {name}", task_id=made.task_id)


async def _edit_form(visit: Visit) -> Form:
    record = (await visit.ask(networks.ShowNetwork(*target(visit)))).record
    return Form(
        [things.name_field(displayed(record)), *_sharing_fields(record.shared, record.external) * visit.admin],
        submit="Save",
    )


@routes.action("/networks/edit", "Edit", cloud("network.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    shared, external = (visit.flag(name) if visit.admin else None for name in ("shared", "external"))
    record = await visit.ask(networks.UpdateNetwork(*target(visit), visit.text("new_name"), shared, external))
    return Done(f"Saved network {record.name}")


@routes.action("/networks/extend", "Extend to new hosts", cloud("network.extend", in_project=False), bulk=True)
async def extend(visit: Visit) -> Done:
    network = await visit.ask(networks.ExtendNetwork(*target(visit)))
    return Done(f"Extend network {network.record.name}", task_id=network.task_id)


@routes.action("/networks/delete", "Delete", cloud("network.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    network = await visit.ask(networks.DeleteNetwork(*target(visit)))
    return Done(f"Delete network {network.record.name}", task_id=network.task_id, go=url("/networks"))


async def _subnet_form(visit: Visit) -> Form:
    return Form([things.name_field(), *await _subnet_fields(visit)])


@routes.action("/networks/subnet/create", "Add subnet", cloud("subnet.create"), form=_subnet_form)
async def create_subnet(visit: Visit) -> Done:
    network, project = target(visit)
    made = await visit.ask(networks.CreateSubnet(visit.text("new_name"), project, network, _new_subnet(visit)))
    return Done(f"Added subnet {made.record.cidr}")


async def _subnet_edit_form(visit: Visit) -> Form:
    subnet = things.the_named(
        visit, [one.record for one in await visit.ask(networks.ListSubnets(things.project_of(visit)))]
    )
    fields = [
        things.name_field(displayed(subnet)),
        Field("dns", "DNS servers", value=", ".join(subnet.dns)),
        Field("gateway", "Gateway", value=subnet.gateway),
        Field("range_start", "First address to allocate", value=subnet.range_start),
        Field("range_end", "Last address to allocate", value=subnet.range_end),
    ]
    return Form(fields, "Existing guests keep what they were told at their first boot.", submit="Save")


@routes.action("/networks/subnet/edit", "Edit subnet", cloud("subnet.update"), form=_subnet_edit_form)
async def edit_subnet(visit: Visit) -> Done:
    gateway, start, end = (visit.text(name, "") for name in ("gateway", "range_start", "range_end"))
    change = SubnetChange(gateway, start, end, words(visit, "dns"))
    subnet = await visit.ask(networks.UpdateSubnet(*target(visit), visit.text("new_name"), change))
    return Done(f"Saved subnet {subnet.cidr}")


@routes.action("/networks/subnet/delete", "Delete subnet", cloud("subnet.delete"), danger=True, bulk=True)
async def delete_subnet(visit: Visit) -> Done:
    return Done(f"Deleted subnet {(await visit.ask(networks.DeleteSubnet(*target(visit)))).cidr}")


@routes.action("/networks/port/delete", "Delete port", cloud("port.delete"), danger=True)
async def delete_port(visit: Visit) -> Done:
    return Done(f"Deleted port {(await visit.ask(ports.DeletePort(*target(visit)))).mac}")
