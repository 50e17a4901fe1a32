"""Security groups: what can be asked for. A change is answered once the hosts of the servers concerned enforce it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.networking import keeper, security_groups
from scheduler.lifecycle.networking.notes import Notes, annotate, touch
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.networks import ports, xcp_limits
from scheduler.records import store
from scheduler.records.networks import RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True, slots=True)
class RuleDetails:
    """A rule with the name of its remote group. It is `stateful` if its group is."""

    record: RuleRecord
    remote_group: str
    stateful: bool = False


@dataclass(frozen=True, slots=True)
class SecurityGroupDetails:
    """A group with its rules and the names of its servers. It is `stateful` if that holds wherever its servers may run."""

    record: SecurityGroupRecord
    rules: tuple[RuleDetails, ...] = ()
    servers: tuple[str, ...] = ()
    stateful: bool = False


def _rule(connection: Connection, rule: RuleRecord, stateful: bool) -> RuleDetails:
    remote = store.find(connection, SecurityGroupRecord, rule.remote_group_id) if rule.remote_group_id else None
    return RuleDetails(rule, "" if remote is None else displayed(remote), stateful)


def _details(connection: Connection, group: SecurityGroupRecord, with_servers: bool = True) -> SecurityGroupDetails:
    rules = store.all_of(connection, RuleRecord, group_id=group.id)
    rules.sort(key=lambda rule: (rule.direction.value, rule.protocol, rule.port_min, rule.ip_version))
    ids = security_groups.servers_in(connection, group.id) if with_servers else ()
    servers = (store.find(connection, ServerRecord, each) for each in ids)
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
        await keeper.apply_for(context.controller.tools, servers, group_id=rules[0].record.group_id)
    return rules


@dataclass(frozen=True)
class CreateSecurityGroup(InProject[SecurityGroupRecord]):
    """A group that allows all egress if the cluster has only libvirt hosts, and else nothing.

    If `stateful` is given, it must be what `SecurityGroupDetails` would say.
    With `any_name`, the name may be long or repeat.
    """

    action: ClassVar[str] = "security-group.create"
    notes: Notes = field(default_factory=Notes)
    stateful: bool | None = None
    any_name: bool = False

    async def perform(self, context: Context) -> SecurityGroupRecord:
        return await context.request(self.record)

    def record(self, transaction: TransactionContext) -> SecurityGroupRecord:
        """The part that belongs in a transaction."""
        xcp_limits.check_stateful(transaction.connection, self.stateful)
        if not self.any_name:
            group = security_groups.create_group(transaction, self.name, self.project)
        elif self.name == ports.DEFAULT_GROUP:
            raise store.NameTaken("every project has its default security group already")
        else:
            group = security_groups.create_group(transaction, transaction.new_id(), self.project)
            group = security_groups.rename(transaction.connection, group, self.name)
        return annotate(transaction.connection, group, self.notes)


@dataclass(frozen=True)
class UpdateSecurityGroup(InProject[SecurityGroupRecord]):
    """Rename or describe a group. The default group keeps its name. With `any_name`, the name may be long or repeat."""

    action: ClassVar[str] = "security-group.update"
    new_name: str | None = None
    notes: Notes = field(default_factory=Notes)
    any_name: bool = False

    async def perform(self, context: Context) -> SecurityGroupRecord:
        def update(transaction: TransactionContext) -> SecurityGroupRecord:
            connection = transaction.connection
            ports.lock(connection)
            group = references.owned(connection, SecurityGroupRecord, self.name, self.project)
            if self.new_name is not None and self.new_name != displayed(group):
                group = security_groups.rename(connection, group, self.new_name)
                if group.display_name is not None and not self.any_name:
                    raise store.NameTaken(
                        f"there is a security group {check_name('security group', self.new_name)!r} already"
                    )
            return annotate(connection, group, self.notes)

        return await context.request(update)


@dataclass(frozen=True)
class ListSecurityGroups(Request[tuple[SecurityGroupDetails, ...]]):
    """All, or those of a project. The project `default_of` gets its default group now, if it has none yet.

    `id` asks for only that group, and `rule` for only the group that has the rule of this id.
    """

    action: ClassVar[str] = "security-group.list"
    project: str = ""
    default_of: str = ""
    with_servers: bool = True
    id: str = ""
    rule: str = ""

    async def perform(self, context: Context) -> tuple[SecurityGroupDetails, ...]:
        def read(connection: Connection) -> tuple[SecurityGroupDetails, ...]:
            if self.default_of:
                context.require("security-group", ports.DEFAULT_GROUP, self.default_of)
                ports.find_group(connection, ports.DEFAULT_GROUP, self.default_of)
            where = {key: value for key, value in (("project", self.project), ("id", self.id)) if value}
            if not all(value.isprintable() for value in (*where.values(), self.rule)):
                return ()
            if self.rule:
                rule = store.find(connection, RuleRecord, self.rule)
                where["id"] = "" if rule is None else rule.group_id
            groups = store.all_of(connection, SecurityGroupRecord, **where)
            return tuple(
                _details(connection, each, self.with_servers) for each in context.visible("security-group", groups)
            )

        return await context.controller.read(read)


@dataclass(frozen=True)
class ShowSecurityGroup(Request[SecurityGroupDetails]):
    """One."""

    action: ClassVar[str] = "security-group.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> SecurityGroupDetails:
        def read(connection: Connection) -> SecurityGroupDetails:
            group = references.owned(connection, SecurityGroupRecord, self.name, context.searched(self.project))
            context.require("security-group", group.name, group.project)
            return _details(connection, group)

        return await context.controller.read(read)


@dataclass(frozen=True)
class DeleteSecurityGroup(InProject[SecurityGroupRecord]):
    """An unused one. `with_referring_rules` also deletes other groups' rules for its members, of whom there are none."""

    action: ClassVar[str] = "security-group.delete"
    with_referring_rules: bool = False

    async def perform(self, context: Context) -> SecurityGroupRecord:
        def delete(transaction: TransactionContext) -> SecurityGroupRecord:
            connection = transaction.connection
            ports.lock(connection)
            if self.with_referring_rules:
                group = references.owned(connection, SecurityGroupRecord, self.name, self.project)
                security_groups.remove_referring_rules(connection, group)
            return security_groups.delete_group(connection, self.name, self.project)

        return await context.request(delete)


@dataclass(frozen=True)
class AddRule(InProject[RuleDetails]):
    """Allow more traffic."""

    action: ClassVar[str] = "security-group.allow"
    wanted: security_groups.NewRule

    async def perform(self, context: Context) -> RuleDetails:
        [rule] = await _change_rules(
            context, lambda t: [security_groups.add_rule(t, self.name, self.project, self.wanted)]
        )
        return rule


@dataclass(frozen=True)
class AddRules(InProject[tuple[RuleRecord, ...]]):
    """Several rules: all or none."""

    action: ClassVar[str] = "security-group.allow-several"
    wanted: tuple[security_groups.NewRule, ...]

    async def perform(self, context: Context) -> tuple[RuleRecord, ...]:
        added = await _change_rules(
            context, lambda t: security_groups.add_rules(t, self.name, self.project, self.wanted)
        )
        return tuple(each.record for each in added)


@dataclass(frozen=True)
class RemoveRule(InProject[RuleDetails]):
    """Revoke the rule with this id."""

    action: ClassVar[str] = "security-group.revoke"
    rule: str

    async def perform(self, context: Context) -> RuleDetails:
        def remove(transaction: TransactionContext) -> list[RuleRecord]:
            removed = security_groups.remove_rule(transaction.connection, self.name, self.project, self.rule)
            touch(transaction, store.get(transaction.connection, SecurityGroupRecord, removed.group_id))
            return [removed]

        [rule] = await _change_rules(context, remove)
        return rule


@dataclass(frozen=True)
class ChangeServerGroups(InProject[ServerRecord]):
    """Put a server into security groups, and take it out of others."""

    action: ClassVar[str] = "server.security-groups"
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()

    async def perform(self, context: Context) -> ServerRecord:
        def work(transaction: TransactionContext) -> tuple[ServerRecord, set[str]]:
            connection = transaction.connection
            server = references.owned(connection, ServerRecord, self.name, self.project, lock=True)
            security_groups.change_groups(connection, server, self.add, self.remove)
            ids = [ports.find_group(connection, name, self.project).id for name in (*self.add, *self.remove)]
            return server, {server.id} | security_groups.referring_servers(connection, ids)

        server, concerned = await context.request(work)
        await keeper.apply_for(context.controller.tools, concerned)
        return server
