"""Fixed limits that protect the libvirt hosts. Callers hold the networking lock, and check after adding."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection, func, select

from scheduler.errors import QuotaExceeded, SchedulerError
from scheduler.records import store
from scheduler.records.network.balancers import PART_KINDS, BalancerRecord, ListenerRecord
from scheduler.records.network.networks import RouterRecord
from scheduler.records.quotas.quota_table import COUNTED
from scheduler.transactions import quotas

PARTS_MAX: Final = 20_000
"""The listeners, allowed CIDRs, pools, members and monitors of a project, for each 100 load balancers that it may have."""
LEASES_PER_HOST: Final = 1000
"""How many routers and load balancers a network agent runs."""


class HostsFull(SchedulerError):
    """The cloud's: the hosts can run no further router or load balancer. Delete one, or add a host."""


def check_parts(connection: Connection, project: str) -> None:
    """Raise QuotaExceeded if the project's load balancers have too many parts together."""
    usual = COUNTED["load_balancers"].default or 1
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
    """Raise HostsFull unless the hosts could run all routers and load balancers after the loss of one host."""
    limit = LEASES_PER_HOST * max(1, host_count - 1)
    if store.count_of(connection, RouterRecord, on_hosts=True) + store.count_of(connection, BalancerRecord) > limit:
        raise HostsFull(
            f"the libvirt hosts run at most {limit} routers and load balancers of all projects; delete one, or have a"
            " host added"
        )
