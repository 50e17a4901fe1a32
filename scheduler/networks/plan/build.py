"""The plan, put together from the builders of its kinds of parts."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from itertools import compress
from operator import is_not
from typing import Any, Final

from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.network_plan import Metadata, NetworkPlan, StoreRelay
from scheduler.networks.layout import Layout
from scheduler.networks.plan import guests
from scheduler.networks.plan.balancers import balancer_parts
from scheduler.networks.plan.groups import group_parts
from scheduler.networks.plan.guests import metadata_parts
from scheduler.networks.plan.networks import network_parts
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.networks.plan.routers import router_parts

BUILDERS: Final[Mapping[str, Callable[[PlanRecords, PlanSettings, Refusals], Iterable[Any]]]] = {
    "networks": network_parts,
    "groups": group_parts,
    "routers": router_parts,
    "balancers": balancer_parts,
    "metadata": metadata_parts,
}
"""By the field of `NetworkPlan`. Equal records must give equal parts, in the same order."""


def build_plan(records: PlanRecords, site: PlanSettings) -> BuiltPlan:
    """Build the whole network plan from the records. No record makes it fail."""
    refusals = Refusals()
    parts = {kind: {part.id: part for part in build(records, site, refusals)} for kind, build in BUILDERS.items()}
    metadata_bytes = _bytes_of(parts["metadata"], parts["metadata"])
    return _assembled(records, site, parts, refusals, metadata_bytes, _group_projects(records))


def rebuild_plan(
    records: PlanRecords, site: PlanSettings, old_records: PlanRecords, old_site: PlanSettings, old: BuiltPlan
) -> BuiltPlan:
    """Build the plan like `build_plan`, reusing the old one.

    Networks and metadata are built again only where a port or a server has changed.
    """
    if old.problems or _common_to_ports(records, site) != _common_to_ports(old_records, old_site):
        return build_plan(records, site)
    before, after = old_records.layout.ports, records.layout.ports
    owners = _changed_keys(before, after) | _changed_keys(old_records.servers, records.servers)
    network_ids = {port.network.id for owner in owners for ports in (before, after) for port in ports.get(owner, ())}
    network_ids |= {each.id for each in {*records.networks} ^ {*old_records.networks}}
    network_ids |= _changed_keys(old_records.subnets, records.subnets)
    old_ports = [port for key in network_ids & old.plan.networks.keys() for port in old.plan.networks[key].ports]
    touched = _narrowed(records, network_ids, owners | {port.owner_id for port in old_ports})
    servers = {key: records.servers[key] for key in owners if key in records.servers}
    refusals = Refusals()
    metadata = _replaced(old.plan.metadata, owners, metadata_parts(replace(records, servers=servers), site, refusals))
    metadata_bytes = old.metadata_bytes + _bytes_of(metadata, owners) - _bytes_of(old.plan.metadata, owners)
    if metadata_bytes > guests.METADATA_BYTES_MAX:
        return build_plan(records, site)
    unchanged = {port.id: port for port in old_ports if port.owner_id not in owners}
    parts = {
        "networks": _replaced(old.plan.networks, network_ids, network_parts(touched, site, refusals, unchanged)),
        "metadata": metadata,
    }
    if records.layout.rules is old_records.layout.rules and _keeps_groups(
        touched.layout, old_records.layout, owners, old
    ):
        parts["groups"] = old.plan.groups
        group_projects = {key: old.projects["groups", key] for key in old.plan.groups}
    else:
        group_projects = _group_projects(records)
    for kind in BUILDERS.keys() - parts.keys():
        parts[kind] = {part.id: part for part in BUILDERS[kind](records, site, refusals)}
    if refusals.problems:
        return build_plan(records, site)
    return _assembled(records, site, parts, refusals, metadata_bytes, group_projects)


def _common_to_ports(records: PlanRecords, site: PlanSettings) -> object:
    """All that a network or a server's metadata depends on, beside its own records."""
    return records.limits, records.layout.routers, records.balancers.keys(), records.services, site.bridges


def _narrowed(records: PlanRecords, network_ids: Collection[str], owners: Collection[str]) -> PlanRecords:
    """Return the records with only these networks, and only the ports of these owners."""
    ports = records.layout.ports
    layout = replace(records.layout, ports={owner: ports[owner] for owner in filter(owners.__contains__, ports)})
    return replace(records, layout=layout, networks=[each for each in records.networks if each.id in network_ids])


def _keeps_groups(touched: Layout, old_layout: Layout, owners: Collection[str], old: BuiltPlan) -> bool:
    """Whether the touched ports show that the same security groups are in use. Only those of `owners` have changed."""
    left = {group.id for owner in owners for port in old_layout.ports.get(owner, ()) for group in port.groups}
    is_known = all(old.projects.get(("groups", key)) == group.project for key, group in touched.groups.items())
    return is_known and left <= touched.groups.keys()


def _changed_keys(old: Mapping[str, object], new: Mapping[str, object]) -> set[str]:
    if old is new:
        return set()
    if (keys := list(new)) == list(old):
        return {key for key in compress(keys, map(is_not, new.values(), old.values())) if old[key] != new[key]}
    others = compress(new, map(is_not, new.values(), map(old.get, new)))
    return {key for key in others if old.get(key) != new[key]} | (old.keys() - new.keys())


def _replaced(old: Mapping[str, Any], ids: Collection[str], parts: Iterable[Any]) -> Mapping[str, Any]:
    """The old parts, with these in place of those of `ids`."""
    new = {part.id: part for part in parts}
    if all(old.get(key) == new.get(key) for key in ids):
        return old
    kept = dict(old)
    for key in ids:
        if key not in new:
            kept.pop(key, None)
    kept.update(new)
    return kept


def _bytes_of(metadata: Mapping[str, Metadata], ids: Iterable[str]) -> int:
    return sum(guests.size_bytes(metadata[key]) for key in ids if key in metadata)


def _assembled(
    records: PlanRecords,
    site: PlanSettings,
    parts: Mapping[str, Any],
    refusals: Refusals,
    metadata_bytes: int,
    group_projects: Mapping[str, str],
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
    projects = _projects(records, group_projects)
    return BuiltPlan(NetworkPlan(cluster, **parts), refusals.problems, projects, metadata_bytes)


def _group_projects(records: PlanRecords) -> dict[str, str]:
    """Return the project of each security group in use. It looks at all ports."""
    return {key: group.project for key, group in records.layout.groups.items()}


def _projects(records: PlanRecords, group_projects: Mapping[str, str]) -> dict[tuple[str, str], str]:
    return {
        **{("networks", each.id): each.project for each in records.networks},
        **{("groups", key): project for key, project in group_projects.items()},
        **{("routers", key): each.project for key, each in records.layout.routers.items()},
        **{("balancers", key): each.record.project for key, each in records.balancers.items()},
    }
