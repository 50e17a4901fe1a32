"""Requests about security groups, each validated and recorded in one transaction.

Invariant: where XCP-ng's limits apply (`scheduler.networks.xcp_limits`), the rules of every combination of groups on a
port can be enforced. Each change is made and then checked, and a refusal rolls it back. Removing a rule is checked too: it
may be the one that made two others compatible.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection, select

from scheduler.errors import RequestError
from scheduler.networks import xcp_limits
from scheduler.networks.errors import Unenforceable
from scheduler.networks.layout import read_own_layout
from scheduler.networks.operations.notes import check_tags, check_text, touch
from scheduler.networks.ports import DEFAULT_GROUP, check_group_count, checked_groups, lock
from scheduler.networks.rules import NewRule as NewRule
from scheduler.networks.rules import default_rules, meaning, new_rule
from scheduler.records import store
from scheduler.records.network.networks import PortRecord, Protection, RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord
from scheduler.transactions import quotas, references
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import InUse, TransactionContext, check_name, id_for_each

RULES_MAX: Final = 1000
"""In one group."""


def create_group(transaction: TransactionContext, name: str, project: str, *, id_: str = "") -> SecurityGroupRecord:
    """A group that allows all egress if the cluster has only libvirt hosts, and else nothing. RequestError, NameTaken."""
    connection = transaction.connection
    lock(connection)
    group = add_record(transaction, SecurityGroupRecord(id_, name, project))
    if xcp_limits.pool_kinds(connection).is_libvirt_only:
        _add_rules(transaction, group, default_rules(group.id if name == DEFAULT_GROUP else ""))
    return group


def rename(connection: Connection, group: SecurityGroupRecord, name: str) -> SecurityGroupRecord:
    """Give a security group any name, as in `scheduler.transactions.display_names`.

    The caller holds the lock. Raises RequestError.
    """
    if name == displayed(group):
        return group
    if DEFAULT_GROUP in (group.name, name):
        raise store.NameTaken("the default security group keeps its name, and no other can have it")
    names = names_for(connection, SecurityGroupRecord, group.id, name, project=group.project)
    with suppress(RequestError):  # a name that earlier releases took stays the one that commands use
        if not store.count_of(connection, SecurityGroupRecord, name=check_name("group", name), project=group.project):
            names = {"name": name, "display_name": None}
    store.change(connection, SecurityGroupRecord, group.id, **names)
    return replace(group, **names)


def remove_referring_rules(connection: Connection, group: SecurityGroupRecord) -> None:
    """The rules of other groups that name this one as their remote end. Unenforceable."""
    for rule in store.all_of(connection, RuleRecord, remote_group_id=group.id):
        if rule.group_id != group.id:
            with store.watching(None):  # the engine of databases may reach no other group in any other way
                remove_rule(connection, rule.group_id, group.project, rule.id)


def delete_group(connection: Connection, name: str, project: str) -> SecurityGroupRecord:
    """Delete a group that no server and no other group refers to. InUse."""
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    if members(connection, group):
        raise InUse(f"security group {group.name} has servers; take them out of the group first")
    for rule in store.all_of(connection, RuleRecord, remote_group_id=group.id):
        if rule.group_id != group.id:
            other = store.get(connection, SecurityGroupRecord, rule.group_id)
            raise InUse(f"a rule of security group {other.name} refers to {group.name}; revoke it first")
    for rule in store.all_of(connection, RuleRecord, group_id=group.id):
        store.remove(connection, RuleRecord, rule.id)
    store.remove(connection, SecurityGroupRecord, group.id)
    return group


def members(connection: Connection, group: SecurityGroupRecord) -> list[PortRecord]:
    return [port for port in store.all_of(connection, PortRecord, project=group.project) if group.id in port.group_ids]


def servers_in(connection: Connection, group_id: str) -> set[str]:
    """Return the ids of the servers with a port in a group."""
    project = store.get(connection, SecurityGroupRecord, group_id).project
    return servers_by_group(connection, project).get(group_id, set())


def servers_by_group(connection: Connection, project: str) -> dict[str, set[str]]:
    """Return `servers_in` for each of a project's groups that has ports. It reads two columns, because ports are many."""
    columns = store.TABLES[PortRecord].c
    rows = connection.execute(select(columns.server_id, columns.group_ids).where(columns.project == project))
    servers: dict[str, set[str]] = {}
    for server_id, group_ids in rows:
        for group_id in group_ids:
            servers.setdefault(group_id, set()).add(server_id)
    return servers


def referring_servers(connection: Connection, group_ids: Iterable[str]) -> set[str]:
    """The ids of the servers whose rules depend on who is in these groups."""
    rules = [rule for each in group_ids for rule in store.all_of(connection, RuleRecord, remote_group_id=each)]
    return {server for each in {rule.group_id for rule in rules} for server in servers_in(connection, each)}


def add_rule(transaction: TransactionContext, name: str, project: str, wanted: NewRule, *, id_: str = "") -> RuleRecord:
    """Allow more traffic. Raises RequestError, NameTaken, Unenforceable."""
    return add_rules(transaction, name, project, [wanted], ids=[id_])[0]


def add_rules(
    transaction: TransactionContext,
    name: str,
    project: str,
    wanted: Sequence[NewRule],
    *,
    ids: Sequence[str] = (),
    removed: Sequence[str] = (),
) -> list[RuleRecord]:
    """Remove the rules in `removed`, and add several like `add_rule`.

    XCP-ng's limits judge the rules together, so their order does not matter.
    """
    connection = transaction.connection
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    for rule_id in removed:
        store.remove(connection, RuleRecord, references.find_rule(connection, rule_id, group.id).id)
    rules = _add_rules(transaction, group, wanted, ids=ids)
    touch(transaction, group)
    for group_ids, whose in _bound_combinations(connection, group).items():
        if reason := xcp_limits.groups_obstacle(connection, group_ids):
            raise Unenforceable(whose + reason)
    return rules


def _add_rules(
    transaction: TransactionContext, group: SecurityGroupRecord, wanted: Sequence[NewRule], *, ids: Sequence[str] = ()
) -> list[RuleRecord]:
    connection, added = transaction.connection, []
    present = {meaning(rule) for rule in store.all_of(connection, RuleRecord, group_id=group.id)}
    any_network = xcp_limits.pool_kinds(connection).has_libvirt
    for each, id_ in zip(wanted, id_for_each(ids, len(wanted)), strict=True):
        check_text("description", each.description)
        remote = (
            each.remote_group and references.mentioned(connection, type(group), each.remote_group, group.project).id
        )
        rule = replace(new_rule(id_ or transaction.new_id(), group.id, each, remote), any_network=any_network)
        rule = replace(rule, tags=check_tags(each.tags))
        if meaning(rule) in present:
            raise store.NameTaken(f"security group {group.name} has this rule already")
        if len(present) >= RULES_MAX:
            raise RequestError(f"a security group has at most {RULES_MAX} rules")
        present.add(meaning(rule))
        store.add(connection, rule)
        added.append(rule)
    if added:
        quotas.check(connection, group.project, "rules", added=len(added))
    return added


def remove_rule(connection: Connection, name: str, project: str, rule_id: str) -> RuleRecord:
    """Revoke a rule. Raises NoSuchRecord, Unenforceable."""
    lock(connection)
    group = references.owned(connection, SecurityGroupRecord, name, project)
    rule = references.find_rule(connection, rule_id, group.id)
    # A group can outlive the libvirt hosts that enforced it. Revoking rules is how it is repaired.
    bound = _bound_combinations(connection, group)
    enforced = [group_ids for group_ids in bound if not xcp_limits.groups_obstacle(connection, group_ids)]
    store.remove(connection, RuleRecord, rule.id)
    for group_ids in enforced:
        if reason := xcp_limits.groups_obstacle(connection, group_ids):
            raise Unenforceable(f"another rule needs this one, so revoke that first: {bound[group_ids]}{reason}")
    return rule


def change_groups(connection: Connection, server: ServerRecord, add: Sequence[str], remove: Sequence[str]) -> None:
    """Change the groups of all NICs of a server that can have groups. RequestError, Unenforceable."""
    layout = read_own_layout(connection, server.id)
    ports = [each for each in layout.all_ports() if layout.protection(each) is Protection.SECURITY_GROUPS]
    if add and not ports and not all(each.record.port_security for each in layout.all_ports()):
        raise RequestError(f"security groups need port security, which is off for server {server.name}")
    added = checked_groups(connection, server.project, add, [port.network for port in ports])
    removed = [references.find_security_group(connection, name, server.project) for name in remove]
    for group in removed:
        if all(group not in port.groups for port in ports):
            raise RequestError(f"server {server.name} is not in security group {group.name}")
    for port in ports:
        ids = tuple(dict.fromkeys((*(group.id for group in port.groups if group not in removed), *added)))
        if added:
            check_group_count(connection, ids)
        store.change(connection, PortRecord, port.record.id, group_ids=ids)
        xcp_limits.check_ports(connection, [replace(port.record, group_ids=ids)])


def _bound_combinations(connection: Connection, group: SecurityGroupRecord) -> dict[tuple[str, ...], str]:
    """The combinations with this group that XCP-ng has to enforce, each with the words that begin a refusal."""
    kinds = xcp_limits.pool_kinds(connection)
    if kinds.is_libvirt_only:
        return {}
    alone: dict[tuple[str, ...], str] = {} if kinds.has_libvirt else {(group.id,): ""}
    bound = xcp_limits.bound_ports(connection, members(connection, group))
    return alone | {port.group_ids: whose for port, whose in bound}
