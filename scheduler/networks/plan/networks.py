"""The plan's networks, with their subnets and ports."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from types import MappingProxyType
from typing import Final

from scheduler.drivers.network_plan import Network, Port, Route, Subnet
from scheduler.networks import layout
from scheduler.networks.plan.guests import host_names
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.networks.protection import protected
from scheduler.records.network.networks import NetworkRecord, SubnetRecord

ETHERNET_MTU: Final = 1500


def uplink_of(network: NetworkRecord, bridges: Mapping[str, str]) -> tuple[str, int]:
    """The hosts' device and the VLAN on it. No device: it is an overlay, or no libvirt host has its bridge."""
    if network.vni:
        return "", 0
    if network.pool_network in bridges:
        return bridges[network.pool_network], 0
    return network.device, network.vlan


def network_parts(
    records: PlanRecords, site: PlanSettings, refusals: Refusals, unchanged: Mapping[str, Port] = MappingProxyType({})
) -> Iterable[Network]:
    """The networks that libvirt hosts can reach. `unchanged` has earlier ports, by id, whose records are the same."""
    ids = {each.id for each in records.networks}
    wanted = [port for port in records.layout.all_ports() if port.record.network_id in ids] if ids else []
    ports = layout.grouped(wanted, lambda port: port.network.id)

    def part(network: NetworkRecord) -> Network:
        device, vlan = uplink_of(network, site.bridges)
        subnets = records.subnets.get(network.id, ())
        names = host_names(ports.get(network.id, ()), records.servers)

        def port_part(port: layout.Port) -> Port:
            known = unchanged.get(port.id)
            is_same = known is not None and known.hostname == names.get(port.record.server_id, "")
            return known if known is not None and is_same else _port(records, port, names)

        return Network(
            network.id,
            network.mtu or ETHERNET_MTU,
            network.vni,
            device,
            vlan,
            records.services.settings.domain,
            subnets=refusals.each(network.id, "subnet", subnets, lambda each: subnet_part(records, each)),
            ports=refusals.each(network.id, "port", ports.get(network.id, ()), port_part),
        )

    reached = (each for each in records.networks if each.vni or uplink_of(each, site.bridges)[0])
    return refusals.each("", "network", reached, part)


def subnet_part(records: PlanRecords, subnet: SubnetRecord) -> Subnet:
    """Convert a subnet's record to its value in the plan. Raises ValueError."""
    return Subnet(
        subnet.cidr,
        subnet.gateway,
        records.services.addresses.get(subnet.id, ""),
        dns=tuple(str(ip_address(each)) for each in subnet.dns),
        routes=tuple(Route(*each) for each in subnet.routes),
        slaac=subnet.is_autoconfigured,
    )


def _port(records: PlanRecords, port: layout.Port, names: Mapping[str, str]) -> Port:
    record = port.record
    addresses = tuple(each.address for each in port.fixed)
    bare = Port(
        record.id,
        record.mac,
        record.server_id,
        addresses,
        anti_spoofing=False,
        filtered=False,
        hostname=names.get(record.server_id, ""),
    )
    router = records.layout.routers.get(record.server_id)
    if not (record.up and port.network.up and (router is None or router.up)):
        # A host of an earlier release does not know `up`. It drops all IP packets of a filtered port without groups.
        return replace(bare, anti_spoofing=True, filtered=True, up=False)
    if router is not None:
        return bare
    if record.server_id in records.balancers:
        return replace(protected(bare, record, port.network, {}), filtered=bool(record.group_ids))
    return protected(bare, record, port.network, records.limits)
