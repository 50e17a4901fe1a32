"""Networks, their subnets and their ports."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Final, Literal

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.other_projects import with_hint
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
from scheduler.answers.networks import NetworkDetails, NetworkUser, PortDetails, SubnetDetails
from scheduler.networks.operations.fabric import is_libvirt_only
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet, SubnetChange
from scheduler.records.network.networks import NetworkRecord, Protection
from scheduler.requests import networks, ports
from scheduler.transactions.display_names import displayed

routes = Routes()

TABS: Final = (
    Link("Networks", "/networks"),
    Link("Diagram", "/networks/diagram"),
    Link("Routers", "/networks/routers"),
    Link("Floating IPs", "/networks/floating-ips"),
    Link("Security groups", "/networks/security-groups"),
    Link("Load balancers", "/networks/load-balancers"),
    Link("Certificates", "/networks/certificates"),
)
_ACTIONS: Final = ("/networks/subnet/create", "/networks/edit", "/networks/extend", "/networks/delete")
_PROTECTIONS: Final = {
    "anti-spoofing": "Anti-spoofing: servers send only from their own addresses",
    "security-groups": "Security groups: only allowed traffic passes",
    "none": "None",
}
_KINDS: Final[dict[str, Literal["", "overlay", "vlan"]]] = {"": "", "overlay": "overlay", "vlan": "vlan"}
_DHCP: Final = {"": "On an overlay only", "on": "On", "off": "Off"}
_PLENTY: Final = 1 << 32


def _offers(visit: Visit, network: NetworkRecord, path: str = "") -> bool:
    return (visit.admin or network.project == visit.project) and (path != "/networks/extend" or bool(network.vlan))


def kind_text(network: NetworkRecord) -> str:
    """`overlay`, `VLAN 12` or `flat`."""
    return f"VLAN {network.vlan}" if network.vlan else network.kind


def _properties(network: NetworkRecord) -> tuple[Cell, ...]:
    marks = {f"MTU {network.mtu}": network.mtu, "shared": network.shared, "external": network.external}
    return Badge(kind_text(network)), *(Badge(mark) for mark, on in marks.items() if on)


def network_state(network: NetworkDetails) -> Badge:
    """A network that a host has failed to set up must not look healthy."""
    return Badge("problem", "warn") if network.problems else things.state_badge(network.record.state)


@routes.page("/networks", "Networks", cloud("network.list"), menu=Menu("Compute", "globe-alt", 35))
async def all_networks(visit: Visit) -> Page:
    table = Table(
        await visit.ask(networks.ListNetworks(things.scope(visit))),
        {
            "Name": lambda one: Link(displayed(one.record), "/networks/show", {"name": one.record.id}),
            **things.project_column(visit),
            "State": network_state,
            "Subnets": lambda one: tuple(Code(subnet.record.cidr) for subnet in one.subnets),
            "Protection": lambda one: one.record.protection.value,
            "Properties": lambda one: _properties(one.record),
        },
        empty="No networks yet. Without one, servers join their pool's default network.",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
        offers=lambda one, path: _offers(visit, one.record, path),
    )
    blocks = await with_hint(visit, table, networks.ListNetworks, "networks")
    return Page("Networks", blocks, buttons=things.list_buttons(visit, "/networks/create"), tabs=TABS)


def _use(subnet: SubnetDetails) -> Cell:
    count = subnet.used_count + subnet.free_count
    text = f"{subnet.used_count:,}"
    if count < _PLENTY:
        text += f" of {count:,}"
    return Meter(subnet.used_count / max(1, count), text)


def _dhcp(subnet: SubnetDetails) -> Cell:
    return ("on, at", Code(subnet.service_address)) if subnet.service_address else "off"


def _holder(user: NetworkUser, port: PortDetails | None) -> Cell:
    if port is None or not port.record.server_id:
        return user.server or "floating IP"
    query = {"name": port.record.server_id}
    if port.router:
        return Link(f"router {port.owner}", "/networks/routers/show", query)
    return Link(user.server, "/networks/load-balancers/show" if port.is_vip else "/servers/show", query)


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
            **({"DHCP": _dhcp} if things.has_libvirt(visit) else {}),
            "In use": _use,
        },
        title="Subnets",
        empty="No subnets: " + ("guests get no addresses." if record.vni else "guests need your DHCP server."),
        key=lambda one: key_of(one.record),
        actions=["/networks/subnet/edit", "/networks/subnet/delete"] if _offers(visit, record) else [],
        name="subnet-",
    )
    found = await visit.ask(ports.ListPorts("" if visit.admin else visit.project, network_id=record.id))
    by_mac = {one.record.mac: one for one in found}
    users = Table(
        network.users,
        {
            "Address": lambda one: Code(one.address or one.mac),
            "Used by": lambda one: _holder(one, by_mac.get(one.mac)),
            "MAC": lambda one: Code(one.mac),
        },
        title="Addresses in use",
        empty="Nothing is on this network.",
        key=lambda one: key_of(by_mac[one.mac].record) if one.mac in by_mac else {},
        actions=["/networks/port/delete"],
        offers=lambda one, _: one.mac in by_mac and not by_mac[one.mac].record.server_id,
    )
    troubles = {"Some hosts can't use it": network.obstacles, "Some hosts have failed to set it up": network.problems}
    notices: list[Block] = [Notice(text, "warn", details) for text, details in troubles.items() if details]
    return Page(
        displayed(record),
        [*notices, subnets, users],
        subtitle=(network_state(network), *_properties(record), f"Protection: {record.protection.value}"),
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
        *([select("dhcp", "DHCP", _DHCP, advanced=True)] if things.has_libvirt(visit) else []),
        Field("gateway", "Gateway", help="Empty means the first address. Write none for no gateway.", advanced=True),
        Field("range_start", "First address to allocate", advanced=True),
        Field("range_end", "Last address to allocate", advanced=True),
    ]


def _new_subnet(visit: Visit) -> NewSubnet:
    gateway = visit.text("gateway", "").lower()
    ends = (visit.text("range_start", ""), visit.text("range_end", ""))
    dhcp = {"on": True, "off": False}.get(visit.choice("dhcp", _DHCP, ""))
    return NewSubnet(
        visit.text("cidr"), "" if gateway == "none" else gateway or None, *ends, words(visit, "dns"), dhcp, bool(dhcp)
    )


def _mtu_field(mtu: int = 0) -> Field:
    advice = (
        "It can change only while nothing is on the network."
        if mtu
        else "Empty means the largest that all hosts can carry."
    )
    return Field("mtu", "MTU", "number", value=str(mtu or ""), help=advice, advanced=True)


def _sharing_fields(shared: bool = False, external: bool = False) -> list[Field]:
    return [
        Field("shared", "Shared: every project can put servers on it", "checkbox", value=shared),
        Field("external", "External: for routers and floating IPs", "checkbox", value=external),
    ]


async def _create_form(visit: Visit) -> Form:
    taken = (await things.network_choices(visit)).values()
    fields = [things.name_field(things.free_name("network", taken)), *await _subnet_fields(visit)]
    only_libvirt = is_libvirt_only(things.pools_of(visit))
    if things.has_libvirt(visit):
        usual = f"The cloud's default: {'an overlay' if only_libvirt else 'a VLAN'}"
        kinds = {"": usual, "overlay": "Overlay: on libvirt hosts, without any switch configuration", "vlan": "VLAN"}
        fields = [fields[0], select("kind", "Kind", kinds), *fields[1:], _mtu_field()]
    if not visit.admin:
        return Form(fields)
    vlan_advice = "Your switches must carry it. Empty takes one of the projects' VLANs, unless it is an overlay."
    physical = [
        Field("vlan", "VLAN", "number", help=vlan_advice, advanced=only_libvirt),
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
    kind, mtu = _KINDS[visit.choice("kind", _KINDS, "")], visit.integer("mtu", 0)
    is_overlay = kind == "overlay" or (not kind and is_libvirt_only(things.pools_of(visit)))
    if vlan is not None or pool_network or (is_overlay and (protection or device)):
        chosen = things.member_of(visit, "protection", Protection)
        wanted = NewNetwork(pool_network, vlan, device, chosen, *sharing, overlay=kind == "overlay", mtu=mtu)
        made = await visit.ask(
            networks.CreateNetwork(name, visit.project, wanted, subnet, usual_protection=not protection)
        )
    elif device or protection not in ("", "none"):
        raise Refused("To choose the interface or the protection, also name the VLAN.", field="vlan")
    else:
        made = await visit.ask(
            networks.CreateProjectNetwork(name, visit.project, subnet, not protection, *sharing, kind=kind, mtu=mtu)
        )
    return Done(f"Create network {name}", task_id=made.task_id)


async def _edit_form(visit: Visit) -> Form:
    record = (await visit.ask(networks.ShowNetwork(*target(visit)))).record
    sharing, mtu = _sharing_fields(record.shared, record.external) * visit.admin, [_mtu_field(record.mtu)]
    fields = [things.name_field(displayed(record)), *sharing]
    if record.mtu:
        fields += mtu
    return Form(fields, submit="Save")


@routes.action("/networks/edit", "Edit", cloud("network.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    shared, external = (visit.flag(name) if visit.admin else None for name in ("shared", "external"))
    name, mtu = visit.text("new_name"), visit.integer("mtu", 0) or None
    record = await visit.ask(networks.UpdateNetwork(*target(visit), name, shared, external, mtu=mtu))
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


async def _subnet(visit: Visit) -> SubnetDetails:
    found = {one.record.id: one for one in await things.candidates(visit, networks.ListSubnets)}
    return found[things.the_named(visit, [one.record for one in found.values()]).id]


async def _subnet_edit_form(visit: Visit) -> Form:
    details = await _subnet(visit)
    subnet, has_dhcp = details.record, bool(details.service_address)
    fields = [
        things.name_field(displayed(subnet)),
        Field("dns", "DNS servers", value=", ".join(subnet.dns)),
        Field("gateway", "Gateway", value=subnet.gateway),
        Field("range_start", "First address to allocate", value=subnet.range_start),
        Field("range_end", "Last address to allocate", value=subnet.range_end),
    ]
    if things.has_libvirt(visit):
        fields.append(Field("dhcp", "DHCP", "checkbox", value=has_dhcp))
    until = "until they renew their DHCP lease" if has_dhcp else "at their first boot"
    return Form(fields, f"Existing guests keep their current settings {until}.", submit="Save")


@routes.action("/networks/subnet/edit", "Edit subnet", cloud("subnet.update"), form=_subnet_edit_form)
async def edit_subnet(visit: Visit) -> Done:
    gateway, start, end = (visit.text(name, "") for name in ("gateway", "range_start", "range_end"))
    dhcp = None if visit.flag("dhcp") == bool((await _subnet(visit)).service_address) else visit.flag("dhcp")
    change = SubnetChange(gateway, start, end, words(visit, "dns"), dhcp, dhcp_required=bool(dhcp))
    subnet = await visit.ask(networks.UpdateSubnet(*target(visit), visit.text("new_name"), change))
    return Done(f"Saved subnet {subnet.cidr}")


@routes.action("/networks/subnet/delete", "Delete subnet", cloud("subnet.delete"), danger=True, bulk=True)
async def delete_subnet(visit: Visit) -> Done:
    return Done(f"Deleted subnet {(await visit.ask(networks.DeleteSubnet(*target(visit)))).cidr}")


@routes.action("/networks/port/delete", "Delete port", cloud("port.delete"), danger=True)
async def delete_port(visit: Visit) -> Done:
    return Done(f"Deleted port {(await visit.ask(ports.DeletePort(*target(visit)))).mac}")
