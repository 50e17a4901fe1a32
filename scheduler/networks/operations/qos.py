"""Requests about QoS policies, each validated and recorded in one transaction. The caller holds the networking lock.

Invariant: a port or network has a policy only where hosts can limit bandwidth, even if the policy has no limit yet. So a
change of the limits needs no check.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks import xcp_limits
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations.plain_bridges import is_plain_bridge
from scheduler.networks.protection import policy_of
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord
from scheduler.records.network.qos import BandwidthLimitRecord, QosPolicyRecord
from scheduler.transactions import references
from scheduler.transactions.operations import InUse

NUMBER_MAX: Final = (1 << 31) - 1
"""The limit of a rate or a burst, as in Neutron."""


def require_hosts(connection: Connection) -> None:
    """Raise Unenforceable in a cluster without libvirt hosts, which can limit nothing."""
    if not xcp_limits.pool_kinds(connection).has_libvirt:
        raise Unenforceable("bandwidth limits need libvirt hosts, and this cluster has none")


def check_policy(connection: Connection, policy: QosPolicyRecord) -> None:
    """Check a policy after a change.

    Raises InUse for a second default, or if it is not shared and another project uses it.
    """
    defaults = store.all_of(connection, QosPolicyRecord, project=policy.project, is_default=True)
    if other := next((each for each in defaults if policy.is_default and each.id != policy.id), None):
        raise InUse(f"QoS policy {other.name or other.id} is the default of project {policy.project}; unset that first")
    if not policy.shared and any(each.project != policy.project for each in _users(connection, policy.id)):
        raise InUse(f"other projects use QoS policy {policy.name or policy.id}, so it stays shared")


def delete_policy(connection: Connection, policy: QosPolicyRecord) -> None:
    """Delete a policy with its limits. Raises InUse."""
    for user in _users(connection, policy.id):
        noun = store.NOUNS[type(user)]
        raise InUse(f"{noun} {user.name or user.id} has QoS policy {policy.name or policy.id}; detach it first")
    for limit in store.all_of(connection, BandwidthLimitRecord, policy_id=policy.id):
        store.remove(connection, BandwidthLimitRecord, limit.id)
    store.remove(connection, QosPolicyRecord, policy.id)


def _users(connection: Connection, policy_id: str) -> list[NetworkRecord | PortRecord]:
    networks = store.all_of(connection, NetworkRecord, qos_policy_id=policy_id)
    return [*networks, *store.all_of(connection, PortRecord, qos_policy_id=policy_id)]


def limited_servers(connection: Connection, policy_id: str) -> set[str]:
    ports = store.all_of(connection, PortRecord, qos_policy_id=policy_id)
    for network in store.all_of(connection, NetworkRecord, qos_policy_id=policy_id):
        on_network = store.all_of(connection, PortRecord, network_id=network.id)
        ports += [port for port in on_network if policy_of(port, network) == policy_id]
    return {port.server_id for port in ports} - {""}


def put_limit(connection: Connection, limit: BandwidthLimitRecord) -> BandwidthLimitRecord:
    """Add it, or replace the one of its id. RequestError, NameTaken."""
    if not (0 <= limit.rate_kbps <= NUMBER_MAX and 0 <= limit.burst_kbit <= NUMBER_MAX):
        raise RequestError(f"a rate or a burst is a number of kilobits from 0 to {NUMBER_MAX}")
    store.remove(connection, BandwidthLimitRecord, limit.id)
    if store.count_of(connection, BandwidthLimitRecord, policy_id=limit.policy_id, direction=limit.direction):
        raise store.NameTaken(f"the QoS policy has a limit for {limit.direction.value} already; change that one")
    store.add(connection, limit)
    return limit


def policy_for(connection: Connection, name: str, project: str, network: NetworkRecord) -> str:
    """The id of a policy that a project wants on a network or on one of its ports; empty for an empty name."""
    if not name:
        return ""
    policy = references.find_qos_policy(connection, name, project)
    require_hosts(connection)
    if is_plain_bridge(connection, network):
        raise Unenforceable(
            f"hosts cannot limit bandwidth on network {network.name}: it is a plain bridge without protection"
        )
    return policy.id


def set_network_policy(connection: Connection, network: NetworkRecord, name: str) -> tuple[NetworkRecord, set[str]]:
    """Limit each server's port that has no policy of its own. Also returns the ids of those servers. Unenforceable."""
    policy_id = policy_for(connection, name, network.project, network)
    store.change(connection, NetworkRecord, network.id, qos_policy_id=policy_id)
    ports = store.all_of(connection, PortRecord, network_id=network.id, qos_policy_id="")
    xcp_limits.check_ports(connection, ports if policy_id else ())
    return store.get(connection, NetworkRecord, network.id), {port.server_id for port in ports} - {""}


def with_first_policy(connection: Connection, network: NetworkRecord, name: str) -> NetworkRecord:
    """A new network with the named policy, or else with its project's default one if hosts can enforce that."""
    if not name and not is_plain_bridge(connection, network) and xcp_limits.pool_kinds(connection).has_libvirt:
        defaults = store.all_of(connection, QosPolicyRecord, project=network.project, is_default=True)
        name = defaults[0].id if defaults else ""
    return set_network_policy(connection, network, name)[0] if name else network
