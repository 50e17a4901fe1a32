"""Tries a plan's router interfaces and floating IPs with the checks of the real requests. Pure.

Idea: lay the routers out as the drafts would leave them, with a port for each subnet that one may get. What leaves in
the plan still connects, because it is deleted last.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_network

from scheduler.networks.layout import FixedIp, Layout, Port
from scheduler.networks.operations import host_routers, routers
from scheduler.networks.operations.errors import NoRouter
from scheduler.networks.trial.addresses import ANY_ADDRESS, AddressTrial, is_ipv4
from scheduler.networks.trial.drafts import InterfaceDraft, LinkDraft, PortDraft
from scheduler.networks.trial.present import PLANNED
from scheduler.records.network.networks import FloatingIpRecord, NetworkRecord, PortRecord, RouterRecord, SubnetRecord


class RoutingTrial:
    """Adds its findings to those of `addresses`. `on_hosts` is the kind of a new router, or None if either can be."""

    def __init__(self, addresses: AddressTrial, *, on_hosts: bool | None) -> None:
        self._addresses = addresses
        self._on_hosts = on_hosts
        self._wiring = addresses.wiring
        self._project = addresses.present.project
        layout = addresses.present.layout
        self._routers = dict(layout.routers)
        self._router_ports = {key: list(layout.ports.get(key, ())) for key in layout.routers}
        self._doubtful: set[str] = set()
        """The planned ports of routers that may not come, or whose subnet is not known."""
        self._doubtful_subnets = {each.key for each in self._wiring.subnets if not each.is_certain}
        # A router that waits for an external address gets one from a new subnet.
        waited_on = {each.network_id for each in layout.routers.values() if not _has_address(layout, each)}
        is_awaited = any(each.network in waited_on for each in self._wiring.subnets)
        self._knows_all_routers = addresses.knows_all_subnets and not is_awaited
        self._drafts: dict[str, list[PortDraft]] = defaultdict(list)
        for draft in self._wiring.ports:
            self._drafts[draft.key].append(draft)
        self._ports: dict[str, list[Port]] = defaultdict(list)
        for port in layout.all_ports():
            if port.record.project == self._project:
                self._ports[port.id].append(port)
                self._ports[port.record.server_id].append(port)
        self._ports.pop("", None)

    def run(self) -> None:
        for gateway in self._wiring.ports:
            if gateway.role == "gateway":
                with self._addresses.judging(gateway):
                    self._add_gateway(gateway)
        for interface in self._wiring.interfaces:
            with self._addresses.judging(interface):
                self._add_interface(interface)
        layout = Layout(self._router_ports, {}, self._routers)
        for link in self._wiring.links if self._knows_all_routers else ():
            with self._addresses.judging(link):
                self._check_link(layout, link)

    # -------------------------------------------------------------------------------------------------------- routers

    def _router(self, key: str) -> RouterRecord | None:
        if key.startswith(PLANNED) and key not in self._routers:
            self._routers[key] = RouterRecord(key, key.removeprefix(PLANNED), self._project, "")
            self._router_ports[key] = []
        router = self._routers.get(key)
        return router if router and router.project == self._project else None

    def _add_gateway(self, draft: PortDraft) -> None:
        router = self._router(draft.key)
        network = self._addresses.network_of(draft)
        if router is None or network is None:
            self._knows_all_routers = False
            if router:
                self._doubtful.update(each.id for each in self._router_ports[router.id])
            return
        inside = [each for each in self._router_ports[router.id] if each.network.id != router.network_id]
        outside = self._port(f"gateway of {draft.key}", network, self._addresses.on_network[network.id].values())
        self._routers[router.id] = replace(router, network_id=network.id)
        self._router_ports[router.id] = [*inside, outside]
        if not draft.is_certain:
            self._doubtful.add(outside.id)
            return
        for port in filter(self._is_firm, inside):
            for each in port.fixed:
                self._check_outside(self._routers[router.id], each.subnet, port)

    def _add_interface(self, draft: InterfaceDraft) -> None:
        router = self._router(draft.router)
        found = self._ports_of(draft.port) if draft.port else self._gateway_ports(draft.subnet)
        if router is None or not found:
            self._knows_all_routers = False
            return
        key = f"interface {len(self._router_ports[router.id])} of {router.id}"
        port = self._port(key, found[0].network, [each.subnet for one in found for each in one.fixed])
        others = [each for each in self._router_ports[router.id] if self._is_firm(each)]
        self._router_ports[router.id].append(port)
        if not draft.is_certain or len(port.fixed) != 1 or not port.fixed[0].subnet.cidr:
            self._doubtful.add(port.id)
            return
        subnet = port.fixed[0].subnet
        inside = [each for each in others if each.network.id != router.network_id]
        host_routers.check_interface_count(router, len(inside) + 1)
        self._check_inside(router, subnet, inside)
        if len(inside) < len(others):
            self._check_outside(router, subnet, port)
        if draft.subnet and subnet.gateway and not self._addresses.claim(subnet.network_id, subnet.gateway):
            raise routers.has_router(subnet)

    def _is_firm(self, port: Port) -> bool:
        """Whether a router's port is sure to be there when another one is added."""
        ids = [port.id, *(each.subnet.id for each in port.fixed)]
        return port.id not in self._doubtful and not self._addresses.is_leaving(ids)

    def _is_on_hosts(self, router: RouterRecord) -> bool | None:
        return self._on_hosts if router.id.startswith(PLANNED) else router.on_hosts

    def _check_inside(self, router: RouterRecord, subnet: SubnetRecord, inside: Sequence[Port]) -> None:
        if self._is_on_hosts(router) is False:
            routers.check_apart(subnet, inside)
        for other in (each.subnet for port in inside for each in port.fixed):
            host_routers.check_subnets_apart(router, [other, subnet])

    def _check_outside(self, router: RouterRecord, subnet: SubnetRecord, port: Port) -> None:
        """Check an inner subnet against the external ones. A VM has only one of those, and it is not known which."""
        external = list(self._addresses.on_network[router.network_id].values())
        if len(external) > 1 and not self._is_on_hosts(router):
            return
        for other in external:
            if other.cidr and not self._addresses.is_leaving([other.id]):
                host_routers.check_subnets_apart(router, [other, subnet])
                if len(external) == 1:
                    routers.check_gateway_apart(other, [port])

    # ---------------------------------------------------------------------------------------------------------- ports

    def _port(self, key: str, network: NetworkRecord, subnets: Iterable[SubnetRecord]) -> Port:
        fixed = [FixedIp(ANY_ADDRESS if is_ipv4(each) else "::", each) for each in subnets]
        return Port(PortRecord(key, self._project, network.id, "", 0, ""), network, tuple(fixed), (), ())

    def _gateway_ports(self, subnet_key: str) -> list[Port]:
        subnet = self._addresses.subnets.get(subnet_key)
        network = self._addresses.network(subnet.network_id) if subnet else None
        return [self._port(subnet_key, network, [subnet])] if subnet and network else []

    def _ports_of(self, key: str) -> list[Port]:
        """The ports of a port, server or load balancer, on each subnet that they may be on. Empty if one is not known."""
        found = list(self._ports.get(key, ()))
        for port in self._ports.get(key, ()):
            if port.id != key and port.id in self._drafts:  # a server's port gets other addresses
                return []
        for draft in self._drafts.get(key, ()):
            ports = self._given_port(draft.port) if draft.port else self._drafted(draft)
            if not ports:
                return []
            found += ports
        return found

    def _given_port(self, key: str) -> list[Port]:
        drafts = self._drafts.get(key, ())
        drafted = [port for each in drafts for port in self._drafted(each)]
        return [*self._ports.get(key, ()), *drafted] if drafted or not drafts else []

    def _drafted(self, draft: PortDraft) -> list[Port]:
        network = self._addresses.network_of(draft)
        if network is None or draft.role != "port":
            return []
        subnets = list(self._addresses.on_network[network.id].values())
        if draft.addresses:
            subnets = [each for each in subnets if _may_be_on(draft, each)]
        return [self._port(draft.key, network, subnets)] if subnets else []

    # --------------------------------------------------------------------------------------------------- floating IPs

    def _check_link(self, layout: Layout, link: LinkDraft) -> None:
        network_id = self._floating_network(link.floating)
        candidates = self._ports_of(link.target)
        subnet_ids = {each.subnet.id for port in candidates for each in port.fixed}
        if not network_id or not candidates or subnet_ids & self._doubtful_subnets:
            return
        floating = FloatingIpRecord(link.floating, "its floating IP", self._project, network_id)
        names = dict.fromkeys(each.subnet.name for port in candidates for each in port.fixed)
        owner = f"its port on {' or '.join(list(names)[:3]) or candidates[0].network.name}"
        try:
            routers.route_to_address(layout, floating, owner, candidates, "")
        except NoRouter:
            network = self._addresses.network(network_id)
            raise NoRouter(
                f"no router connects {owner} to the network {network.name if network else 'of its floating IP'};"
                " add a router with that network as its gateway, and an interface on the port's subnet"
            ) from None

    def _floating_network(self, key: str) -> str:
        if floating := self._addresses.present.floating.get(key):
            return floating.network_id
        drafts = [each for each in self._drafts.get(key, ()) if each.role == "floating"]
        network = self._addresses.network_of(drafts[0]) if drafts else None
        return network.id if network else ""


def _has_address(layout: Layout, router: RouterRecord) -> bool:
    outside = layout.outside(router.id)
    return outside is not None and bool(outside.ipv4)


def _may_be_on(draft: PortDraft, subnet: SubnetRecord) -> bool:
    for wanted in draft.addresses:
        if wanted.subnet_id:
            is_on = wanted.subnet_id == subnet.id
        else:
            is_on = not (wanted.address and subnet.cidr) or ip_address(wanted.address) in ip_network(subnet.cidr)
        if is_on:
            return True
    return False
