"""The plan, put together from the builders of its kinds of parts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.network_plan import NetworkPlan, StoreRelay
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
    settings = records.services.settings
    port_ids = (port.id for network in parts["networks"].values() for port in network.ports)
    relayed = tuple(sorted(records.database_port_ids.intersection(port_ids)))
    cluster = replace(
        site.cluster,
        metadata_address=settings.metadata_address,
        dns_forwarders=settings.dns_forwarders,
        node_filter=records.node_filter,
        store_relay=StoreRelay(relayed, records.proxies) if relayed else None,
    )
    return BuiltPlan(NetworkPlan(cluster, **parts), refusals.problems, _projects(records))


def _projects(records: PlanRecords) -> dict[tuple[str, str], str]:
    return {
        **{("networks", each.id): each.project for each in records.networks},
        **{("groups", each.id): each.project for port in records.layout.all_ports() for each in port.groups},
        **{("routers", key): each.project for key, each in records.layout.routers.items()},
        **{("balancers", key): each.record.project for key, each in records.balancers.items()},
    }
