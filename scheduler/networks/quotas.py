"""How many networks, ports and so on a project may have.

Use is counted, not stored. A record is added under the networking lock and then counted, and a refusal rolls it back.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Connection, func, select

from scheduler.errors import QuotaExceeded
from scheduler.records import balancers, networks, store

KINDS: Final[Mapping[str, type[Any]]] = {
    "networks": networks.NetworkRecord,
    "subnets": networks.SubnetRecord,
    "ports": networks.PortRecord,
    "routers": networks.RouterRecord,
    "floating_ips": networks.FloatingIpRecord,
    "security_groups": networks.SecurityGroupRecord,
    "rules": networks.RuleRecord,
    "load_balancers": balancers.BalancerRecord,
    "subnet_pools": networks.SubnetPoolRecord,
}


def limits_of(connection: Connection, project: str) -> Mapping[str, int]:
    """By kind; a kind that is missing has no limit."""
    quota = store.find(connection, networks.NetworkQuotaRecord, project)
    return {} if quota is None else quota.limits


def count(connection: Connection, project: str, kind: str) -> int:
    """How many the project has."""
    if kind != "rules":
        return store.count_of(connection, KINDS[kind], project=project)
    groups, rules = store.TABLES[networks.SecurityGroupRecord].c, store.TABLES[networks.RuleRecord].c
    own = select(groups.id).where(groups.project == project)
    return connection.scalar(select(func.count()).where(rules.group_id.in_(own))) or 0


def check(connection: Connection, project: str, kind: str) -> None:
    """QuotaExceeded if the record that was just added is one too many."""
    limit = limits_of(connection, project).get(kind)
    if limit is not None and (used := count(connection, project, kind) - 1) >= limit:
        message = f"project {project} has {used} of its quota of {limit} {kind}; delete one, or have the quota raised"
        raise QuotaExceeded(message, project=project, resource=kind, limit=limit, used=used, asked=1)
