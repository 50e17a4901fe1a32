"""Security groups: what can be asked for. A change is answered once the hosts of the servers concerned enforce it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.errors import RequestError
from scheduler.lifecycle.networking import keeper, security_groups
from scheduler.lifecycle.networking.notes import Notes, annotate, changed
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.networks import RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True, slots=True)
class RuleDetails:
    """A rule with the name of its remote group."""

    record: RuleRecord
    remote_group: str


@dataclass(frozen=True, slots=True)
class SecurityGroupDetails:
    """A group with its rules and the names of its servers."""

    record: SecurityGroupRecord
    rules: tuple[RuleDetails, ...] = ()
    servers: tuple[str, ...] = ()


def _rule(connection: Connection, rule: RuleRecord) -> RuleDetails:
    remote = store.find(connection, SecurityGroupRecord, rule.remote_group_id)
    return RuleDetails(rule, "" if remote is None else remote.name)


def _details(connection: Connection, group: SecurityGroupRecord, with_servers: bool = True) -> SecurityGroupDetails:
    rules = store.all_of(connection, RuleRecord, group_id=group.id)
    rules.sort(key=lambda rule: (rule.direction.value, rule.protocol, rule.port_min))
    ids = security_groups.servers_in(connection, group.id) if with_servers else ()
    servers = (store.find(connection, ServerRecord, each) for each in ids)
    names = sorted(server.name for server in servers if server is not None)
    return SecurityGroupDetails(group, tuple(_rule(connection, each) for each in rules), tuple(names))


async def _change_rule(context: Context, change: Callable[[TransactionContext], RuleRecord]) -> RuleDetails:
    def work(transaction: TransactionContext) -> tuple[RuleDetails, set[str]]:
        rule = change(transaction)
        return _rule(transaction.connection, rule), security_groups.servers_in(transaction.connection, rule.group_id)

    rule, servers = await context.request(work)
    await keeper.apply_for(context.controller.tools, servers, group_id=rule.record.group_id)
    return rule


@dataclass(frozen=True)
class CreateSecurityGroup(InProject[SecurityGroupRecord]):
    """A group that allows nothing yet."""

    action: ClassVar[str] = "security-group.create"
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> SecurityGroupRecord:
        return await context.request(
            lambda t: annotate(t.connection, security_groups.create_group(t, self.name, self.project), self.notes)
        )


@dataclass(frozen=True)
class UpdateSecurityGroup(InProject[SecurityGroupRecord]):
    """Rename or describe a group. The default group keeps its name."""

    action: ClassVar[str] = "security-group.update"
    new_name: str | None = None
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> SecurityGroupRecord:
        def update(transaction: TransactionContext) -> SecurityGroupRecord:
            connection = transaction.connection
            ports.lock(connection)
            group = references.owned(connection, SecurityGroupRecord, self.name, self.project)
            if self.new_name is not None and self.new_name != group.name:
                if ports.DEFAULT_GROUP in (group.name, check_name("security group", self.new_name)):
                    raise RequestError("the default security group keeps its name, and no other can have it")
                if store.count_of(connection, SecurityGroupRecord, name=self.new_name, project=self.project):
                    raise store.NameTaken(f"there is a security group {self.new_name!r} already")
            return annotate(connection, changed(connection, group, name=self.new_name), self.notes)

        return await context.request(update)


@dataclass(frozen=True)
class ListSecurityGroups(Request[tuple[SecurityGroupDetails, ...]]):
    """All, or those of a project. The project `default_of` gets its default group now, if it has none yet."""

    action: ClassVar[str] = "security-group.list"
    project: str = ""
    default_of: str = ""
    with_servers: bool = True

    async def perform(self, context: Context) -> tuple[SecurityGroupDetails, ...]:
        def read(connection: Connection) -> tuple[SecurityGroupDetails, ...]:
            if self.default_of:
                context.require("security-group", ports.DEFAULT_GROUP, self.default_of)
                ports.find_group(connection, ports.DEFAULT_GROUP, self.default_of)
            groups = [
                each for each in store.all_of(connection, SecurityGroupRecord) if self.project in ("", each.project)
            ]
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
    """An unused one."""

    action: ClassVar[str] = "security-group.delete"

    async def perform(self, context: Context) -> SecurityGroupRecord:
        return await context.request(lambda t: security_groups.delete_group(t.connection, self.name, self.project))


@dataclass(frozen=True)
class AddRule(InProject[RuleDetails]):
    """Allow more traffic."""

    action: ClassVar[str] = "security-group.allow"
    wanted: security_groups.NewRule

    async def perform(self, context: Context) -> RuleDetails:
        return await _change_rule(context, lambda t: security_groups.add_rule(t, self.name, self.project, self.wanted))


@dataclass(frozen=True)
class AddRules(InProject[tuple[RuleRecord, ...]]):
    """Several rules: all or none."""

    action: ClassVar[str] = "security-group.allow-several"
    wanted: tuple[security_groups.NewRule, ...]

    async def perform(self, context: Context) -> tuple[RuleRecord, ...]:
        def work(transaction: TransactionContext) -> tuple[tuple[RuleRecord, ...], set[str]]:
            group = references.owned(transaction.connection, SecurityGroupRecord, self.name, self.project)
            rules = tuple(security_groups.add_rule(transaction, group.id, self.project, each) for each in self.wanted)
            return rules, security_groups.servers_in(transaction.connection, group.id)

        rules, servers = await context.request(work)
        await keeper.apply_for(context.controller.tools, servers)
        return rules


@dataclass(frozen=True)
class RemoveRule(InProject[RuleDetails]):
    """Revoke the rule with this id."""

    action: ClassVar[str] = "security-group.revoke"
    rule: str

    async def perform(self, context: Context) -> RuleDetails:
        return await _change_rule(
            context, lambda t: security_groups.remove_rule(t.connection, self.name, self.project, self.rule)
        )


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
