"""Network resources as Neutron shows them, for the Network API and for the attributes in stacks. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address
from typing import Any, Final

from scheduler.answers.networks import (
    FloatingIpDetails,
    ForwardingDetails,
    Gateway,
    NetworkDetails,
    PortDetails,
    RouterDetails,
    SecurityGroupDetails,
    SubnetDetails,
)
from scheduler.drivers.network_plan import ANY
from scheduler.formats.public_names import time_z
from scheduler.networks.addresses import version_of
from scheduler.networks.operations.notes import Named
from scheduler.networks.ports import WantedAddress
from scheduler.networks.router_config import UNCONFIRMED
from scheduler.records.mapping.stamps import Stamped
from scheduler.records.network.networks import NetworkState, Protection, RuleRecord
from scheduler.transactions.display_names import displayed

Json = dict[str, Any]

OWNER: Final = ("project_id", "tenant_id")
TYPE: Final = "provider:network_type"
PHYSICAL: Final = "provider:physical_network"
SEGMENT: Final = "provider:segmentation_id"
EXTERNAL: Final = "router:external"
_STATUS: Final = {NetworkState.CREATING: "BUILD", NetworkState.ACTIVE: "ACTIVE", NetworkState.DELETING: "DOWN"}
SUBNET_FIXED: Final[Json] = {
    "service_types": [],
    "dns_publish_fixed_ip": False,
}
INTERFACE: Final = "network:router_interface"
VIP_PREFIX: Final = "lb-"
"""Before a load balancer's ID in its port's `device_id`, as Octavia writes it."""
PORT_FIXED: Final[Json] = {
    "extra_dhcp_opts": [],
    "binding:vnic_type": "normal",
    "binding:profile": {},
}
GATEWAY: Final = "external_gateway_info"
ROUTER_FIXED: Final[Json] = {
    "distributed": False,
    "availability_zone_hints": [],
}


def owned_by(project: str) -> Json:
    return dict.fromkeys(OWNER, project)


def common_fields(record: Named) -> Json:
    return {
        "id": record.id,
        "name": record.name,
        **owned_by(record.project),
        "description": record.description,
        "tags": list(record.tags),
        **stamps_of(record),
    }


def stamps_of(record: Stamped) -> Json:
    """The times are null where an earlier release has recorded none."""
    updated_s = max(record.created_s, record.updated_s)
    return {
        "created_at": time_z(record.created_s) if record.created_s else None,
        "updated_at": time_z(updated_s) if updated_s else None,
        "revision_number": record.revision,
    }


def network_view(details: NetworkDetails, admin: bool) -> Json:
    record = details.record
    provider = {
        TYPE: "vxlan" if record.vni else record.kind,
        PHYSICAL: record.device or record.pool_network or None,
        SEGMENT: record.vni or record.vlan or None,
    }
    return {
        **common_fields(record),
        "name": displayed(record),
        "status": _STATUS[record.state] if record.up else "DOWN",
        "admin_state_up": record.up,
        "shared": record.shared,
        EXTERNAL: record.external,
        "subnets": [each.record.id for each in details.subnets],
        "port_security_enabled": record.protection is not Protection.NONE,
        "qos_policy_id": record.qos_policy_id or None,
        "availability_zone_hints": [],
        "availability_zones": [],
        **({"is_default": False} if record.external else {}),
        "ringstead:protection": record.protection.value,
        "mtu": record.mtu or None,
        **(provider if admin else {}),
    }


def subnet_view(details: SubnetDetails) -> Json:
    record = details.record
    return {
        **common_fields(record),
        "name": displayed(record),
        "network_id": record.network_id,
        "cidr": record.cidr,
        "ip_version": version_of(record),
        "gateway_ip": record.gateway or None,
        "enable_dhcp": record.dhcp_asked,
        "allocation_pools": allocation_pools(record.ranges, None if record.exact_ranges else record.gateway),
        "dns_nameservers": list(record.dns),
        "host_routes": [{"destination": to, "nexthop": by} for to, by in record.routes],
        "ipv6_address_mode": record.ipv6_address_mode or None,
        "ipv6_ra_mode": record.ipv6_ra_mode or None,
        "subnetpool_id": record.subnet_pool_id or None,
        EXTERNAL: details.external,
        **SUBNET_FIXED,
    }


def allocation_pools(ranges: Iterable[tuple[str, str]], gateway_ip: str | None) -> list[Json]:
    """The parts of the ranges around the gateway."""
    gateway, parts = ip_address(gateway_ip or 0), []
    for start, end in (map(ip_address, each) for each in ranges):
        parts += (
            [(start, gateway - 1), (gateway + 1, end)] if int(start) <= int(gateway) <= int(end) else [(start, end)]
        )
    return [{"start": str(first), "end": str(last)} for first, last in parts if int(first) <= int(last)]


def port_view(details: PortDetails) -> Json:
    record, owner = details.record, "compute:nova" if details.record.server_id else details.record.device_owner
    if details.is_vip:
        owner = "Octavia"
    if details.router is not None:
        owner = "network:router_gateway" if details.router.network_id == record.network_id else INTERFACE
    return {
        **common_fields(record),
        "network_id": record.network_id,
        "mac_address": record.mac,
        "fixed_ips": [{"subnet_id": each.subnet_id, "ip_address": each.address} for each in details.addresses],
        "device_id": VIP_PREFIX * details.is_vip + record.server_id or record.device_id,
        "device_owner": owner,
        "admin_state_up": record.up,
        "status": "ACTIVE" if details.active and record.up and details.network.up else "DOWN",
        "security_groups": list(record.group_ids),
        "port_security_enabled": details.protection is not Protection.NONE,
        "allowed_address_pairs": [{"mac_address": mac, "ip_address": block} for mac, block in record.address_pairs],
        "qos_policy_id": record.qos_policy_id or None,
        "qos_network_policy_id": details.network.qos_policy_id or None,
        **PORT_FIXED,
    }


def has_addresses(present: list[Json], wanted: tuple[WantedAddress, ...]) -> bool:
    """Whether these fixed IPs are what is asked for."""
    left = list(present)
    for each in sorted(wanted, key=lambda each: not each.address):
        fits = (ip for ip in left if each.subnet_id in ("", ip["subnet_id"]) and each.address in ("", ip["ip_address"]))
        if (found := next(fits, None)) is None:
            return False
        left.remove(found)
    return not left


def router_view(details: RouterDetails) -> Json:
    record, addresses = details.record, [{"subnet_id": a.subnet_id, "ip_address": a.address} for a in details.outside]
    gateway = {"network_id": record.network_id, "enable_snat": record.snat, "external_fixed_ips": addresses}
    return {
        **common_fields(details.record),
        "name": displayed(details.record),
        "status": "BUILD" if details.starting else "ACTIVE" if details.problem in ("", UNCONFIRMED) else "ERROR",
        GATEWAY: gateway if details.network else None,
        "routes": [{"destination": destination, "nexthop": hop} for destination, hop in record.routes],
        "admin_state_up": record.up,
        "ha": record.on_hosts,
        "availability_zones": [],
        "ringstead:problem": details.problem,
        **ROUTER_FIXED,
    }


def has_gateway(gateway: Gateway, info: Json | None) -> bool:
    if info is None:
        return not gateway.network
    wanted = tuple(gateway.addresses)
    return gateway.network == info["network_id"] and (not wanted or has_addresses(info["external_fixed_ips"], wanted))


def _forwarding(details: ForwardingDetails) -> Json:
    record = details.record
    return {
        "id": record.id,
        "protocol": record.protocol,
        "external_port": record.external_min if record.external_min == record.external_max else None,
        "external_port_range": f"{record.external_min}:{record.external_max}",
        "internal_port": record.internal_min if record.internal_min == record.internal_max else None,
        "internal_port_range": f"{record.internal_min}:{record.internal_max}",
        "internal_port_id": record.port_id,
        "internal_ip_address": details.fixed_address,
        "description": record.description,
    }


def floating_ip_view(details: FloatingIpDetails) -> Json:
    record, fields = details.record, common_fields(details.record)
    return {
        "floating_ip_address": fields.pop("name"),
        **fields,
        "floating_network_id": record.network_id,
        "fixed_ip_address": details.fixed_address or None,
        "port_id": record.port_id or None,
        "router_id": record.router_id or None,
        "port_forwardings": [_forwarding(each) for each in details.forwardings],
        "status": "ACTIVE" if details.router and not details.problem else "DOWN",
    }


def rule_view(record: RuleRecord, project: str) -> Json:
    protocol = record.given_protocol or record.protocol
    first, last = (record.port_min, record.port_max) if record.port_min else (record.icmp_type, record.icmp_code)
    return {
        "id": record.id,
        **owned_by(project),
        "description": record.description,
        "tags": [],
        **stamps_of(record),
        "security_group_id": record.group_id,
        "direction": record.direction.value,
        "ethertype": f"IPv{record.ip_version}",
        "protocol": None if protocol == "any" else protocol,
        "port_range_min": None if first == ANY else first,
        "port_range_max": None if last == ANY else last,
        "remote_ip_prefix": (record.remote_cidr if record.given_cidr is None else record.given_cidr) or None,
        "normalized_cidr": None if record.given_cidr == "" else record.remote_cidr or None,
        "remote_group_id": record.remote_group_id or None,
        "remote_address_group_id": None,
    }


def group_view(details: SecurityGroupDetails) -> Json:
    rules = [rule_view(each.record, details.record.project) for each in details.rules]
    return {
        **common_fields(details.record),
        "name": displayed(details.record),
        "stateful": details.stateful,
        "shared": False,
        "security_group_rules": rules,
    }
