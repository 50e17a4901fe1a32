"""The plan's routers, with their routes and floating addresses."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from scheduler.drivers.network_plan import Interface, Route, Router, Translation, version_of
from scheduler.networks.layout import Port, grouped
from scheduler.networks.plan.networks import subnet_part
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.records.network.networks import PortForwardingRecord, RouterRecord

_DEFAULT_ROUTES: Final = {4: "0.0.0.0/0", 6: "::/0"}


def router_parts(records: PlanRecords, site: PlanSettings, refusals: Refusals) -> Iterable[Router]:
    """Return the plan's routers. A router without a port has nothing to run, and is left out."""
    layout = records.layout
    if not layout.routers:
        return ()
    ports = {port.id: port for port in layout.all_ports()}
    attached = grouped(((each, port) for port in ports.values() for each in port.floating), lambda p: p[0].router_id)
    forwarded = grouped(layout.forwardings, lambda pair: pair[0].router_id)

    def part(record: RouterRecord) -> Router:
        whole = [Translation(floating.name, port.target_of(floating)) for floating, port in attached.get(record.id, ())]
        ranges = [_forward(floating.name, ports[each.port_id], each) for floating, each in forwarded.get(record.id, ())]
        return _router(records, record, whole + ranges)

    wanted = (each for each in layout.routers.values() if each.on_hosts and each.id in layout.ports)
    return refusals.each("", "router", wanted, part)


def _forward(floating: str, port: Port, record: PortForwardingRecord) -> Translation:
    return Translation(
        floating,
        port.target_of(record),
        "tcp" if record.protocol == "tcp" else "udp",
        record.external_min,
        record.internal_min,
        port_count=record.external_max - record.external_min + 1,
        to_one_port=record.internal_min == record.internal_max,
    )


def _interface(port: Port) -> Interface:
    return Interface(port.network.id, port.record.mac, tuple(each.with_prefix for each in port.fixed))


def _inside(records: PlanRecords, port: Port) -> Interface:
    """Return a router's inside interface for that port. It advertises on the IPv6 subnets with DHCP whose gateway it is."""
    subnets = (
        each.subnet for each in port.fixed if version_of(each.address) == 6 and each.address == each.subnet.gateway
    )
    served = tuple(subnet_part(records, each) for each in subnets if each.id in records.services.addresses)
    return replace(_interface(port), advertised=served)


def _router(records: PlanRecords, record: RouterRecord, translations: Sequence[Translation]) -> Router:
    layout = records.layout
    outside = layout.outside(record.id)
    gateways = (each.subnet.gateway for each in (outside.fixed if outside else ()))
    # A static default route replaces the one through the external network's gateway.
    routes = {_DEFAULT_ROUTES[version_of(each)]: each for each in gateways if each} | dict(record.routes)
    for each in (each for port in layout.inside(record.id) for each in port.fixed):
        routes.pop(each.subnet.cidr, None)  # it reaches its own subnets directly
    return Router(
        record.id,
        _interface(outside) if outside else None,
        tuple(_inside(records, port) for port in layout.inside(record.id)),
        tuple(Route(*each) for each in routes.items()),
        record.snat,
        tuple(sorted(translations, key=lambda each: (each.floating, each.protocol, each.floating_port))),
    )
