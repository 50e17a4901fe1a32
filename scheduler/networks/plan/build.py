"""The plan, put together from the builders of its kinds of parts."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from itertools import compress
from operator import is_not
from typing import Any, Final

from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.network_plan import Metadata, NetworkPlan, StoreRelay
from scheduler.networks.plan import guests
from scheduler.networks.plan.balancers import balancer_parts
from scheduler.networks.plan.groups import group_parts
from scheduler.networks.plan.guests import metadata_parts
from scheduler.networks.plan.networks import network_parts
from scheduler.networks.plan.records import PlanRecords, Site
from scheduler.networks.plan.refusals import Refusals
from scheduler.networks.plan.routers import router_parts

BUILDERS: Final[Mapping[str, Callable[[PlanRecords, Site, Refusals], Iterable[Any]]]] = {
    "networks": network_parts,
    "groups": group_parts,
    "routers": router_parts,
    "balancers": balancer_parts,
    "metadata": metadata_parts,
}
"""By the field of `NetworkPlan`. Equal records must give equal parts, in the same order."""


def build_plan(records: PlanRecords, site: Site) -> BuiltPlan:
    """No record makes it fail."""
    refusals = Refusals()
    parts = {kind: {part.id: part for part in build(records, site, refusals)} for kind, build in BUILDERS.items()}
    return _assembled(records, site, parts, refusals, _bytes_of(parts["metadata"], parts["metadata"]))


def rebuild_plan(
    records: PlanRecords, site: Site, old_records: PlanRecords, old_site: Site, old: BuiltPlan
) -> BuiltPlan:
    """Like `build_plan`. Networks and metadata are built again only where a port or a server has changed."""
    if old.problems or _common_to_ports(records, site) != _common_to_ports(old_records, old_site):
        return build_plan(records, site)
    before, after = old_records.layout.ports, records.layout.ports
    owners = _changed_keys(before, after) | _changed_keys(old_records.servers, records.servers)
    network_ids = {port.network.id for owner in owners for ports in (before, after) for port in ports.get(owner, ())}
    network_ids |= {each.id for each in {*records.networks} ^ {*old_records.networks}}
    network_ids |= _changed_keys(old_records.subnets, records.subnets)
    touched = replace(records, networks=[each for each in records.networks if each.id in network_ids])
    servers = {key: records.servers[key] for key in owners if key in records.servers}
    refusals = Refusals()
    metadata = _replaced(old.plan.metadata, owners, metadata_parts(replace(records, servers=servers), site, refusals))
    metadata_bytes = old.metadata_bytes + _bytes_of(metadata, owners) - _bytes_of(old.plan.metadata, owners)
    if metadata_bytes > guests.METADATA_BYTES_MAX:
        return build_plan(records, site)
    old_ports = (port for key in network_ids & old.plan.networks.keys() for port in old.plan.networks[key].ports)
    unchanged = {port.id: port for port in old_ports if port.owner_id not in owners}
    parts = {
        "networks": _replaced(old.plan.networks, network_ids, network_parts(touched, site, refusals, unchanged)),
        "metadata": metadata,
    }
    if records.layout.rules is old_records.layout.rules and records.layout.groups.keys() == old.plan.groups.keys():
        parts["groups"] = old.plan.groups
    for kind in BUILDERS.keys() - parts.keys():
        parts[kind] = {part.id: part for part in BUILDERS[kind](records, site, refusals)}
    if refusals.problems:
        return build_plan(records, site)
    return _assembled(records, site, parts, refusals, metadata_bytes)


def _common_to_ports(records: PlanRecords, site: Site) -> object:
    """All that a network or a server's metadata depends on, beside its own records."""
    return records.limits, records.layout.routers, records.balancers.keys(), records.services, site.bridges


def _changed_keys(old: Mapping[str, object], new: Mapping[str, object]) -> set[str]:
    if old is new:
        return set()
    others = compress(new, map(is_not, new.values(), map(old.get, new)))
    return {key for key in others if old.get(key) != new[key]} | (old.keys() - new.keys())


def _replaced(old: Mapping[str, Any], ids: Collection[str], parts: Iterable[Any]) -> Mapping[str, Any]:
    """The old parts, with these in place of those of `ids`."""
    new = {part.id: part for part in parts}
    if all(old.get(key) == new.get(key) for key in ids):
        return old
    kept = dict(old)
    for key in ids:
        kept.pop(key, None)
    return kept | new


def _bytes_of(metadata: Mapping[str, Metadata], ids: Iterable[str]) -> int:
    return sum(guests.size_bytes(metadata[key]) for key in ids if key in metadata)


def _assembled(
    records: PlanRecords, site: Site, parts: Mapping[str, Any], refusals: Refusals, metadata_bytes: int
) -> BuiltPlan:
    settings = records.services.settings
    port_ids = (port.id for network in parts["networks"].values() for port in network.ports)
    relayed = tuple(sorted(records.database_port_ids.intersection(port_ids))) if records.database_port_ids else ()
    cluster = replace(
        site.cluster,
        metadata_address=settings.metadata_address,
        dns_forwarders=settings.dns_forwarders,
        node_filter=records.node_filter,
        store_relay=StoreRelay(relayed, records.proxies) if relayed else None,
    )
    return BuiltPlan(NetworkPlan(cluster, **parts), refusals.problems, _projects(records), metadata_bytes)


def _projects(records: PlanRecords) -> dict[tuple[str, str], str]:
    return {
        **{("networks", each.id): each.project for each in records.networks},
        **{("groups", each.id): each.project for each in records.layout.groups.values()},
        **{("routers", key): each.project for key, each in records.layout.routers.items()},
        **{("balancers", key): each.record.project for key, each in records.balancers.items()},
    }
