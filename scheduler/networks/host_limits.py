"""How much networking a project without a quota may have in a cluster with libvirt hosts.

Problem: all projects share one plan and the hosts' leases, and every change reads all records under one lock. Without a
limit, one project could slow down every change, push a shared network out of the plan, or take the leases that other
projects' routers need after a host has failed.

Idea: a kind for which the project has no quota has a generous limit instead. A quota replaces it, also a higher one.

Rejected: default quotas. Release 0.2 has none, and its clusters, which have only XCP-ng pools, must not get any.

As with quotas, a record is added under the networking lock and then counted, and a refusal rolls it back.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection, func, select

from scheduler.errors import QuotaExceeded, SchedulerError
from scheduler.networks import quotas, xcp_limits
from scheduler.records import store
from scheduler.records.balancers import PART_KINDS, BalancerRecord, ListenerRecord
from scheduler.records.networks import RouterRecord

LIMITS: Final[Mapping[str, int]] = {
    "networks": 1000,
    "subnets": 2000,
    "ports": 5000,
    "security_groups": 2000,
    "rules": 20_000,
    "routers": 100,
    "load_balancers": 100,
}
"""By the kinds of `quotas`. Router VMs don't count. So many ports in 100 groups each take a third of the plan."""
PARTS_MAX: Final = 20_000
"""The listeners, allowed CIDRs, pools, members and monitors of a project, for each 100 load balancers that it may have."""
LEASES_PER_HOST: Final = 1000
"""How many routers and load balancers a network agent runs."""


class HostsFull(SchedulerError):
    """The cloud's: the hosts can run no further router or load balancer. Delete one, or add a host."""


def check(connection: Connection, project: str, kind: str) -> None:
    """QuotaExceeded if the records that were just added are too many."""
    if kind in quotas.limits_of(connection, project) or not xcp_limits.pool_kinds(connection).has_libvirt:
        return
    if kind == "routers":
        count = store.count_of(connection, RouterRecord, project=project, on_hosts=True)
    else:
        count = quotas.count(connection, project, kind)
    if count > (limit := LIMITS[kind]):
        message = (
            f"a project without a quota has at most {limit} {kind.replace('_', ' ')} on libvirt hosts; delete one of"
            f" project {project}, or have a higher quota set"
        )
        raise QuotaExceeded(message, project=project, resource=kind, limit=limit, used=count - 1, asked=1)


def check_parts(connection: Connection, project: str) -> None:
    """QuotaExceeded if the project's load balancers have too many parts together."""
    usual = LIMITS["load_balancers"]
    limit = PARTS_MAX * max(usual, quotas.limits_of(connection, project).get("load_balancers", 0)) // usual
    balancers, listeners = store.TABLES[BalancerRecord].c, store.TABLES[ListenerRecord].c
    own = select(balancers.id).where(balancers.project == project)
    count = sum(map(len, connection.scalars(select(listeners.allowed_cidrs).where(listeners.balancer_id.in_(own)))))
    for kind in PART_KINDS:
        count += connection.scalar(select(func.count()).where(store.TABLES[kind].c.balancer_id.in_(own))) or 0
    if count > limit:
        message = (
            f"the load balancers of project {project} have at most {limit} listeners, allowed CIDRs, pools, members and"
            f" health monitors together; remove some, or have a quota of more than {usual} load balancers set"
        )
        raise QuotaExceeded(message, project=project, resource="load_balancers", limit=limit, used=count - 1, asked=1)


def check_leases(connection: Connection, host_count: int) -> None:
    """HostsFull unless the hosts could run all routers and load balancers after the loss of one host."""
    limit = LEASES_PER_HOST * max(1, host_count - 1)
    if store.count_of(connection, RouterRecord, on_hosts=True) + store.count_of(connection, BalancerRecord) > limit:
        raise HostsFull(
            f"the libvirt hosts run at most {limit} routers and load balancers of all projects; delete one, or have a"
            " host added"
        )
