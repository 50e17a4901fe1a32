"""The networks that a new server asks for, and whether XCP-ng could protect it there."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from sqlalchemy import Connection

from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks import ports, xcp_limits
from scheduler.networks.operations.hosts import check_unmanaged
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord, Protection, SecurityGroupRecord, SubnetRecord
from scheduler.transactions import references


def networks_wanted(connection: Connection, pools: Pools, wanted: NewServer) -> list[NetworkRecord]:
    """The managed networks of a new server. RequestError, as `check_unmanaged`."""
    nics = ports.wanted_nics(connection, wanted.project, wanted.network, wanted.cards)
    if wanted.network and not nics:
        check_unmanaged(connection, pools, wanted.network, wanted.project)
    return [ports.network_of(connection, nic, wanted.project) for nic in nics]


def wanted_obstacle(connection: Connection, wanted: NewServer) -> str:
    """Return why XCP-ng could not run a new server.

    It is empty if it could, or unless the cluster has both kinds of pool.
    """
    if not xcp_limits.pool_kinds(connection).is_mixed:
        return ""
    return next(filter(None, (_nic_obstacle(connection, wanted, nic) for nic in wanted.cards)), "")


def _nic_obstacle(connection: Connection, wanted: NewServer, nic: ports.NewNic) -> str:
    if nic.port:
        return xcp_limits.port_obstacle(connection, references.owned(connection, PortRecord, nic.port, wanted.project))
    network, group_ids = ports.network_of(connection, nic, wanted.project), set()
    if network.protection is Protection.SECURITY_GROUPS:
        for name in wanted.security_groups or (ports.default_groups(network) if nic.default_group else ()):
            with suppress(store.NoSuchRecord):  # the default group is made with the server
                group_ids.add(references.owned(connection, SecurityGroupRecord, name, wanted.project).id)
    subnets = [each.cidr for each in store.all_of(connection, SubnetRecord, network_id=network.id)]
    draft = PortRecord("", wanted.project, network.id, "", 0, "")
    return xcp_limits.settings_obstacle(draft, network, subnets) or xcp_limits.groups_obstacle(connection, group_ids)


def usual_networks(known: Sequence[NetworkRecord], project: str) -> list[NetworkRecord]:
    """The project's only network, else the only shared one, else none. ServiceError if there are several."""
    found = [each for each in known if each.project == project] or [each for each in known if each.shared]
    if len(found) > 1:
        names = ", ".join(each.name for each in found[:10])
        raise ServiceError(ErrorKind.CONFLICT, f"several networks are possible; name one: {names}")
    return found
