"""A project's networks, routers, load balancers and servers as a picture, and the same as a list.

The list is for screen readers and phones, and for finding one server among hundreds.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.balancers import balancer_state, listeners_text, members_text
from ringstead.api.console.cloud.diagram_layout import WIDTH, Balanced, Network, Router, Thing, lay_out
from ringstead.api.console.cloud.networks import TABS, kind_text, network_state
from ringstead.api.console.cloud.routers import router_state
from ringstead.api.console.cloud.servers import server_state
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.tables import natural
from ringstead.api.console.frame.view import Badge, Block, Button, Code, Custom, Link, Page, Table
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.networks import BalancerDetails, NetworkDetails, RouterDetails
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.networks.balancers.status import Operating
from scheduler.requests.balancers import ListBalancers
from scheduler.requests.networks import ListNetworks
from scheduler.requests.ports import ListPorts
from scheduler.requests.routers import ListFloatingIps, ListRouters
from scheduler.requests.servers import SummarizeServers
from scheduler.service.server_details import silence_of, stall_of
from scheduler.transactions.display_names import displayed

routes = Routes()

_UNHEALTHY: Final = Badge("unhealthy", "bad")
_ELSEWHERE: Final = Thing("Network", Link("On no network of the project", ""), Badge(""))


@dataclass(frozen=True, slots=True)
class _Row:
    thing: Thing
    connections: tuple[Link, ...] = ()


def _link(record: things.Owned, path: str, icon: str) -> Link:
    return Link(things.link(record, path).text, path, things.key_of(record), icon)


def _network_thing(network: NetworkDetails) -> Thing:
    record = network.record
    link = Link(displayed(record), "/networks/show", {"name": record.id}, "globe-alt" if record.external else "share")
    state = network_state(network)
    cidrs = tuple(sorted((subnet.record.cidr for subnet in network.subnets), key=lambda cidr: ":" in cidr))
    return Thing("Network", link, state, cidrs, notes=("external network" if record.external else kind_text(record),))


def _router(router: RouterDetails) -> Router:
    link = _link(router.record, "/networks/routers/show", "arrows-right-left")
    addresses = tuple(each.address for each in (*router.outside, *router.inside))
    notes = (f"router on {router.host}" if router.host else "router",)
    inside = tuple(dict.fromkeys(subnet.network_id for subnet in router.subnets))
    return Router(Thing("Router", link, router_state(router), addresses, notes=notes), router.record.network_id, inside)


def _balancer_thing(balancer: BalancerDetails) -> Thing:
    link = _link(balancer.record, "/networks/load-balancers/show", "scale")
    notes = (listeners_text(balancer) or "no listeners", members_text(balancer, balancer.configuration.members))
    floating = (balancer.floating,) if balancer.floating else ()
    return Thing("Load balancer", link, balancer_state(balancer), (balancer.record.address,), floating, notes)


async def _servers(visit: Visit, project: str) -> dict[str, list[Thing]]:
    """Return a project's servers by the id of each of their networks, or under "" if they have no port. Sorted by name."""
    floating: dict[str, list[str]] = {}
    for each in await visit.ask(ListFloatingIps(project)):
        floating.setdefault(each.record.port_id, []).append(each.record.name)
        for port_id in dict.fromkeys(one.record.port_id for one in each.forwardings):
            floating.setdefault(port_id, []).append(f"{each.record.name} (ports)")
    places: dict[str, dict[str, tuple[list[str], list[str]]]] = {}
    for port in await visit.ask(ListPorts(project)):
        fixed, outer = places.setdefault(port.record.server_id, {}).setdefault(port.network.id, ([], []))
        fixed += (each.address for each in port.addresses)
        outer += floating.get(port.record.id, ())

    def state(server: ServerSummary) -> Badge:
        record, links = server.record, things.pools_of(visit).links
        return server_state(record, silence_of(record, links), stall_of(record, links))

    found: dict[str, list[Thing]] = {}
    for server in sorted(await visit.ask(SummarizeServers(project)), key=lambda one: natural(displayed(one.record))):
        link, reported = _link(server.record, "/servers/show", "server"), [each.address for each in server.addresses]
        for network_id, (fixed, outer) in places.get(server.record.id, {"": (reported, [])}).items():
            found.setdefault(network_id, []).append(Thing("Server", link, state(server), tuple(fixed), tuple(outer)))
    return found


def _filled(key: str, thing: Thing, balancers: Sequence[BalancerDetails], servers: Sequence[Thing]) -> Network:
    """A running server that fails a health check of these load balancers must not look healthy."""
    by_members: dict[tuple[int, ...], list[Thing]] = {}
    failing: set[str] = set()
    for balancer in balancers:
        members = balancer.configuration.members
        addresses = {member.address for member in members}
        failing |= {member.address for member in members if balancer.states[member.id] is Operating.ERROR}
        indexes = tuple(index for index, server in enumerate(servers) if addresses.intersection(server.addresses))
        by_members.setdefault(indexes, []).append(_balancer_thing(balancer))
    servers = [
        replace(one, state=_UNHEALTHY) if one.state.tone == "good" and failing.intersection(one.addresses) else one
        for one in servers
    ]
    balanced = [Balanced(found, [servers[index] for index in indexes]) for indexes, found in by_members.items()]
    behind = {index for indexes in by_members for index in indexes}
    return Network(key, thing, balanced, [server for index, server in enumerate(servers) if index not in behind])


def _listed(known: Mapping[str, Thing], routers: Sequence[Router], networks: Sequence[Network]) -> Iterator[_Row]:
    yield from map(_Row, known.values())
    for router in routers:
        yield _Row(router.thing, tuple(known[key].link for key in (router.outside, *router.inside) if key in known))
    for network in networks:
        here = (network.thing.link,) if network.id else ()
        in_front: dict[str, tuple[Thing, list[Link]]] = {}
        for balanced in network.balanced:
            yield from (_Row(balancer, here) for balancer in balanced.balancers)
            for member in balanced.members:
                _, links = in_front.setdefault(member.link.query["name"], (member, []))
                links += (each.link for each in balanced.balancers)
        yield from (_Row(member, (*here, *links)) for member, links in in_front.values())
        yield from (_Row(server, here) for server in network.servers)


@routes.page("/networks/diagram", "Diagram", cloud("network.list"))
async def diagram(visit: Visit) -> Page:
    project = visit.project
    offered = sorted(await visit.ask(ListNetworks(project)), key=lambda one: natural(displayed(one.record)))
    routers = [_router(each) for each in await visit.ask(ListRouters(project))]
    balancers, servers = await visit.ask(ListBalancers(project)), await _servers(visit, project)
    outer = {router.outside for router in routers}
    framed = {*servers, *(each.record.network_id for each in balancers), *(k for each in routers for k in each.inside)}
    framed |= {each.record.id for each in offered if each.record.project == project} - outer
    known = {each.record.id: _network_thing(each) for each in offered if each.record.id in framed | outer}
    networks = [
        _filled(key, thing, [each for each in balancers if each.record.network_id == key], servers.get(key, ()))
        for key, thing in (known | {"": _ELSEWHERE}).items()
        if key in framed
    ]
    picture = lay_out([Network(key, thing) for key, thing in known.items() if key in outer], routers, networks)
    table = Table(
        list(_listed(known, routers, networks)),
        {
            "Name": lambda row: row.thing.link,
            "Kind": lambda row: row.thing.kind,
            "State": lambda row: row.thing.state,
            "Addresses": lambda row: tuple(map(Code, row.thing.addresses)),
            "Floating IPs": lambda row: tuple(map(Code, row.thing.floating)),
            "Connected to": lambda row: tuple(Link(each.text, each.path, each.query) for each in row.connections),
        },
        title="As a list" if picture.height else "",
        empty="Nothing to draw yet. Create a network, then put servers on it.",
        key=lambda row: {**row.thing.link.query, "addresses": " ".join(row.thing.addresses)},
    )
    drawing = Custom("network_diagram.html", {"picture": picture, "width": WIDTH})
    can_trace = things.has_libvirt(visit) and bool(servers)
    buttons = [Button("/networks/create", primary=True)]
    if can_trace:
        buttons.append(Button("/networks/trace"))
    blocks: list[Block] = [drawing, table] if picture.height else [table]
    return Page("Networks", blocks, buttons=buttons, tabs=TABS, styles=["diagram.css"])
