"""Requests about security groups, each validated and recorded in one transaction.

Invariant: the rules of every group, and of every combination of groups on a port, can be enforced. Each change is made
and then checked, and a refusal rolls it back. Removing a rule is checked too: it may be the one that made two others
compatible.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from sqlalchemy import Connection

from scheduler import references
from scheduler.errors import RequestError
from scheduler.lifecycle.networking.notes import check_text
from scheduler.lifecycle.operations import InUse, TransactionContext, check_name
from scheduler.networks import quotas
from scheduler.networks.addresses import parse_cidr
from scheduler.networks.errors import Unenforceable
from scheduler.networks.flows import ANYWHERE
from scheduler.networks.layout import read_layout
from scheduler.networks.ports import check_groups, checked_groups, lock
from scheduler.records import store
from scheduler.records.networks import Direction, PortRecord, Protection, RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord

PROTOCOLS: Final = ("tcp", "udp", "icmp", "any")
PORTS_MAX: Final = 64
"""In one rule. The plugin knows no ranges, so each port is a flow."""
RULES_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class NewRule:
    """`ports` is the first and last port. Without a remote CIDR or group, the remote end is anywhere."""

    direction: Direction = Direction.INGRESS
    protocol: str = "tcp"
    ports: tuple[int, int] | None = None
    remote_cidr: str = ""
    remote_group: str = ""
    description: str = ""


def create_group(transaction: TransactionContext, name: str, project: str) -> SecurityGroupRecord:
    """A group that allows nothing yet. RequestError, NameTaken."""
    group = SecurityGroupRecord(
        transaction.new_id(), check_name("security group", name), check_name("project", project)
    )
    lock(transaction.connection)
    store.add(transaction.connection, group)
    quotas.check(transaction.connection, project, "security_groups")
    return group


def delete_group(connection: Connection, name: str, project: str) -> SecurityGroupRecord:
    """Delete a group that no server and no other group refers to. InUse."""
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    if members(connection, group):
        raise InUse(f"security group {group.name} has servers; `ringstead security-group detach` takes them out")
    for rule in store.all_of(connection, RuleRecord, remote_group_id=group.id):
        if rule.group_id != group.id:
            other = store.get(connection, SecurityGroupRecord, rule.group_id)
            raise InUse(f"a rule of security group {other.name} refers to {group.name}; revoke it first")
    for rule in store.all_of(connection, RuleRecord, group_id=group.id):
        store.remove(connection, RuleRecord, rule.id)
    store.remove(connection, SecurityGroupRecord, group.id)
    return group


def members(connection: Connection, group: SecurityGroupRecord) -> list[PortRecord]:
    """The ports in a group."""
    return [port for port in store.all_of(connection, PortRecord, project=group.project) if group.id in port.group_ids]


def servers_in(connection: Connection, group_id: str) -> set[str]:
    """The ids of the servers with a port in a group."""
    return {port.server_id for port in members(connection, store.get(connection, SecurityGroupRecord, group_id))}


def referring_servers(connection: Connection, group_ids: Iterable[str]) -> set[str]:
    """The ids of the servers whose rules depend on who is in these groups."""
    rules = [rule for each in group_ids for rule in store.all_of(connection, RuleRecord, remote_group_id=each)]
    return {server for rule in rules for server in servers_in(connection, rule.group_id)}


def add_rule(transaction: TransactionContext, name: str, project: str, wanted: NewRule) -> RuleRecord:
    """Allow more traffic. RequestError, NameTaken, Unenforceable."""
    connection = transaction.connection
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    ports, remote = _ports(wanted), _remote(connection, project, wanted)
    description = check_text("description", wanted.description)
    rule = RuleRecord(transaction.new_id(), group.id, wanted.direction, wanted.protocol, *ports, *remote, description)
    others = store.all_of(connection, RuleRecord, group_id=group.id)
    if any(replace(other, id=rule.id, description=description) == rule for other in others):
        raise store.NameTaken(f"security group {group.name} has this rule already")
    if len(others) >= RULES_MAX:
        raise RequestError(f"a security group has at most {RULES_MAX} rules")
    store.add(connection, rule)
    quotas.check(connection, project, "rules")
    _check(connection, group)
    return rule


def remove_rule(connection: Connection, name: str, project: str, rule_id: str) -> RuleRecord:
    """Revoke a rule. NoSuchRecord, Unenforceable."""
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    rule = store.named(connection, RuleRecord, rule_id)
    if rule.group_id != group.id:
        raise store.NoSuchRecord(f"there is no rule {rule_id!r}")
    store.remove(connection, RuleRecord, rule.id)
    _check(connection, group)
    return rule


def change_groups(connection: Connection, server: ServerRecord, add: Sequence[str], remove: Sequence[str]) -> None:
    """Change the groups of all cards of a server that can have groups. RequestError, Unenforceable."""
    layout = read_layout(connection)
    ports = [each for each in layout.ports.get(server.id, ()) if layout.protection(each) is Protection.SECURITY_GROUPS]
    added = checked_groups(connection, server.project, add, [port.network for port in ports])
    removed = [references.owned(connection, SecurityGroupRecord, name, server.project) for name in remove]
    for group in removed:
        if all(group not in port.groups for port in ports):
            raise RequestError(f"server {server.name} is not in security group {group.name}")
    for port in ports:
        ids = tuple(dict.fromkeys((*(group.id for group in port.groups if group not in removed), *added)))
        check_groups(connection, ids)
        store.change(connection, PortRecord, port.record.id, group_ids=ids)


def _check(connection: Connection, group: SecurityGroupRecord) -> None:
    for ids in sorted({(group.id,), *(port.group_ids for port in members(connection, group))}):
        check_groups(connection, ids)


def _ports(wanted: NewRule) -> tuple[int, int]:
    if wanted.protocol not in PROTOCOLS:
        raise RequestError(f"protocol {wanted.protocol[:20]!r} is none of {', '.join(PROTOCOLS)}")
    if wanted.protocol in ("icmp", "any"):
        if wanted.ports is not None:
            raise RequestError("only tcp and udp have ports")
        if wanted.direction is Direction.EGRESS:
            raise Unenforceable(
                f"XCP-ng keeps no connection state, so protocol {wanted.protocol} cannot be allowed outwards only;"
                " an ingress rule allows it both ways"
            )
        return 0, 0
    first, last = wanted.ports or (1, 65535)
    if not 1 <= first <= last <= 65535:
        raise RequestError(f"ports {first}-{last} are not a range within 1-65535")
    if last - first >= PORTS_MAX:
        raise Unenforceable(f"XCP-ng matches single ports: name 1 to {PORTS_MAX} of them, or allow protocol any")
    return first, last


def _remote(connection: Connection, project: str, wanted: NewRule) -> tuple[str, str]:
    if wanted.remote_group:
        if wanted.remote_cidr:
            raise RequestError("the remote end is a CIDR or a group: name one of the two")
        return "", references.owned(connection, SecurityGroupRecord, wanted.remote_group, project).id
    block = parse_cidr(wanted.remote_cidr or ANYWHERE)
    if block.version == 6:
        raise Unenforceable("XCP-ng cannot enforce rules for IPv6")
    return str(block), ""
