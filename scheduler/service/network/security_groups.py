"""Security groups: what can be asked for. A change is answered once the hosts of the servers concerned enforce it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from sqlalchemy import Connection

from scheduler.answers.networks import RuleDetails, SecurityGroupDetails
from scheduler.networks import ports, xcp_limits
from scheduler.networks.operations import keeper, security_groups
from scheduler.networks.operations.notes import annotate, changed, touch
from scheduler.records import store
from scheduler.records.network.networks import RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord
from scheduler.requests.security_groups import (
    AddRule,
    AddRules,
    AnnotateRule,
    ChangeServerGroups,
    CreateSecurityGroup,
    DeleteSecurityGroup,
    ListSecurityGroups,
    RemoveRule,
    ShowSecurityGroup,
    UpdateSecurityGroup,
)
from scheduler.service.network.lists import candidates
from scheduler.service.repeats import applied, each_id, part_of, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.display_names import displayed
from scheduler.transactions.operations import TransactionContext, check_name


def _rule(connection: Connection, rule: RuleRecord, stateful: bool) -> RuleDetails:
    remote = store.find(connection, SecurityGroupRecord, rule.remote_group_id) if rule.remote_group_id else None
    return RuleDetails(rule, "" if remote is None else displayed(remote), stateful)


def _details(connection: Connection, group: SecurityGroupRecord, server_ids: Iterable[str]) -> SecurityGroupDetails:
    rules = store.all_of(connection, RuleRecord, group_id=group.id)
    rules.sort(key=lambda rule: (rule.direction.value, rule.protocol, rule.port_min, rule.ip_version))
    servers = (store.find(connection, ServerRecord, each) for each in server_ids)
    names = sorted(server.name for server in servers if server is not None)
    stateful = xcp_limits.pool_kinds(connection).is_libvirt_only
    return SecurityGroupDetails(
        group, tuple(_rule(connection, each, stateful) for each in rules), tuple(names), stateful
    )


async def _change_rules(
    context: Context, change: Callable[[TransactionContext], Sequence[RuleRecord]]
) -> list[RuleDetails]:
    """Change rules of one group, and wait for the hosts."""

    def work(transaction: TransactionContext) -> tuple[list[RuleDetails], set[str]]:
        connection, rules = transaction.connection, change(transaction)
        is_libvirt_only = xcp_limits.pool_kinds(connection).is_libvirt_only
        # The driver of libvirt hosts finds the group's servers in its plan, without a search of all ports.
        servers = set() if is_libvirt_only or not rules else security_groups.servers_in(connection, rules[0].group_id)
        return [_rule(connection, each, stateful=is_libvirt_only) for each in rules], servers

    rules, servers = await context.request(work)
    if rules:
        await keeper.apply_for(context.tools, servers, group_id=rules[0].record.group_id)
    return rules


@handles(CreateSecurityGroup)
@repeatable(SecurityGroupRecord)
async def create_security_group(request: CreateSecurityGroup, context: Context) -> SecurityGroupRecord:
    return await context.request(partial(record_security_group, request))


def record_security_group(request: CreateSecurityGroup, transaction: TransactionContext) -> SecurityGroupRecord:
    """The part that belongs in a transaction."""
    xcp_limits.check_stateful(transaction.connection, request.stateful)
    if not request.any_name:
        group = security_groups.create_group(transaction, request.name, request.project, id_=request.id)
    elif request.name == ports.DEFAULT_GROUP:
        raise store.NameTaken("every project has its default security group already")
    else:
        group = security_groups.create_group(transaction, transaction.new_id(), request.project, id_=request.id)
        group = security_groups.rename(transaction.connection, group, request.name)
    if request.network:
        network = references.find_network(transaction.connection, request.network, request.project)
        group = changed(transaction.connection, group, network_id=network.id)
    return annotate(transaction.connection, group, request.notes)


@handles(UpdateSecurityGroup)
async def update_security_group(request: UpdateSecurityGroup, context: Context) -> SecurityGroupRecord:
    def update(transaction: TransactionContext) -> SecurityGroupRecord:
        connection = transaction.connection
        ports.lock(connection)
        group = references.owned(connection, SecurityGroupRecord, request.name, request.project)
        if request.new_name is not None and request.new_name != displayed(group):
            group = security_groups.rename(connection, group, request.new_name)
            if group.display_name is not None and not request.any_name:
                raise store.NameTaken(
                    f"there is a security group {check_name('security group', request.new_name)!r} already"
                )
        return annotate(connection, group, request.notes)

    return await context.request(update)


@handles(ListSecurityGroups)
async def list_security_groups(request: ListSecurityGroups, context: Context) -> tuple[SecurityGroupDetails, ...]:
    def read(connection: Connection) -> tuple[SecurityGroupDetails, ...]:
        if request.default_of:
            context.require("security-group", ports.DEFAULT_GROUP, request.default_of)
            ports.ensure_default_group(connection, request.default_of)
        keys = (("rule", request.rule),) if request.rule else request.keys
        found = candidates(connection, SecurityGroupRecord, request.project, request.id, keys)
        groups = [each for each in found if request.project in ("", each.project)]
        shown = list(context.visible("security-group", groups))
        projects = {each.project for each in shown} if request.with_servers else ()
        servers = {project: security_groups.servers_by_group(connection, project) for project in projects}
        return tuple(_details(connection, each, servers.get(each.project, {}).get(each.id, ())) for each in shown)

    return await context.read(read)


@handles(ShowSecurityGroup)
async def show_security_group(request: ShowSecurityGroup, context: Context) -> SecurityGroupDetails:
    def read(connection: Connection) -> SecurityGroupDetails:
        group = references.owned(connection, SecurityGroupRecord, request.name, context.searched(request.project))
        context.require("security-group", group.name, group.project)
        return _details(connection, group, security_groups.servers_in(connection, group.id))

    return await context.read(read)


@handles(DeleteSecurityGroup)
async def delete_security_group(request: DeleteSecurityGroup, context: Context) -> SecurityGroupRecord:
    def delete(transaction: TransactionContext) -> SecurityGroupRecord:
        connection = transaction.connection
        ports.lock(connection)
        if request.with_referring_rules:
            group = references.owned(connection, SecurityGroupRecord, request.name, request.project)
            security_groups.remove_referring_rules(connection, group)
        return security_groups.delete_group(connection, request.name, request.project)

    return await context.request(delete)


RULE_OF_GROUP: Final = part_of(SecurityGroupRecord, "group_id")
RULE_ENFORCED: Final = applied(lambda connection, rule: security_groups.servers_in(connection, rule.group_id))


def _added_rule(transaction: TransactionContext, rule: RuleRecord) -> RuleDetails:
    return _rule(transaction.connection, rule, stateful=xcp_limits.pool_kinds(transaction.connection).is_libvirt_only)


@handles(AddRule)
@repeatable(RuleRecord, _added_rule, find=RULE_OF_GROUP, wait=RULE_ENFORCED)
async def add_rule(request: AddRule, context: Context) -> RuleDetails:
    [rule] = await _change_rules(
        context, lambda t: [security_groups.add_rule(t, request.name, request.project, request.wanted, id_=request.id)]
    )
    return rule


@handles(AddRules)
@repeatable(RuleRecord, find=RULE_OF_GROUP, wait=RULE_ENFORCED, several=each_id)
async def add_rules(request: AddRules, context: Context) -> tuple[RuleRecord, ...]:
    def change(transaction: TransactionContext) -> list[RuleRecord]:
        group = references.owned(transaction.connection, SecurityGroupRecord, request.name, request.project)
        removed = [references.find_rule(transaction.connection, each, group.id) for each in request.removed]
        ids = [each.id for each in removed] if request.in_place else request.ids
        return removed + security_groups.add_rules(
            transaction, group.id, group.project, request.wanted, ids=ids, removed=request.removed
        )

    return tuple(each.record for each in await _change_rules(context, change))[len(request.removed) :]


@handles(AnnotateRule)
async def annotate_rule(request: AnnotateRule, context: Context) -> RuleRecord:
    def work(transaction: TransactionContext) -> RuleRecord:
        connection = transaction.connection
        ports.lock(connection)
        group = references.owned(connection, SecurityGroupRecord, request.name, request.project)
        touch(transaction, group)
        return annotate(connection, references.find_rule(connection, request.rule, group.id), request.notes)

    return await context.request(work)


@handles(RemoveRule)
async def remove_rule(request: RemoveRule, context: Context) -> RuleDetails:
    def remove(transaction: TransactionContext) -> list[RuleRecord]:
        removed = security_groups.remove_rule(transaction.connection, request.name, request.project, request.rule)
        touch(transaction, store.get(transaction.connection, SecurityGroupRecord, removed.group_id))
        return [removed]

    [rule] = await _change_rules(context, remove)
    return rule


@handles(ChangeServerGroups)
async def change_server_groups(request: ChangeServerGroups, context: Context) -> ServerRecord:
    def work(transaction: TransactionContext) -> tuple[ServerRecord, set[str]]:
        connection = transaction.connection
        server = references.owned(connection, ServerRecord, request.name, request.project, lock=True)
        security_groups.change_groups(connection, server, request.add, request.remove)
        ids = [ports.find_group(connection, name, request.project).id for name in (*request.add, *request.remove)]
        return server, {server.id} | security_groups.referring_servers(connection, ids)

    server, concerned = await context.request(work)
    await keeper.apply_for(context.tools, concerned)
    return server
