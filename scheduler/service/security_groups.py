"""Security groups: what can be asked for. A change is answered once the hosts of the servers concerned enforce it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.lifecycle.networking import keeper, security_groups
from scheduler.lifecycle.operations import TransactionContext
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


def _servers(connection: Connection, group_id: str) -> set[str]:
    group = store.named(connection, SecurityGroupRecord, group_id)
    return {port.server_id for port in security_groups.members(connection, group)}


def _details(connection: Connection, group: SecurityGroupRecord) -> SecurityGroupDetails:
    rules = store.all_of(connection, RuleRecord, group_id=group.id)
    rules.sort(key=lambda rule: (rule.direction.value, rule.protocol, rule.port_min))
    servers = (store.find(connection, ServerRecord, each) for each in _servers(connection, group.id))
    names = sorted(server.name for server in servers if server is not None)
    return SecurityGroupDetails(group, tuple(_rule(connection, each) for each in rules), tuple(names))


async def _change_rule(context: Context, change: Callable[[TransactionContext], RuleRecord]) -> RuleDetails:
    def work(transaction: TransactionContext) -> tuple[RuleDetails, set[str]]:
        rule = change(transaction)
        return _rule(transaction.connection, rule), _servers(transaction.connection, rule.group_id)

    rule, servers = await context.controller.request(work)
    await keeper.apply_for(context.controller.tools, servers)
    return rule


@dataclass(frozen=True)
class CreateSecurityGroup(InProject[SecurityGroupRecord]):
    """A group that allows nothing yet."""

    action: ClassVar[str] = "security-group.create"

    async def perform(self, context: Context) -> SecurityGroupRecord:
        return await context.controller.request(lambda t: security_groups.create_group(t, self.name, self.project))


@dataclass(frozen=True)
class ListSecurityGroups(Request[tuple[SecurityGroupDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "security-group.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[SecurityGroupDetails, ...]:
        def read(connection: Connection) -> tuple[SecurityGroupDetails, ...]:
            groups = [
                each for each in store.all_of(connection, SecurityGroupRecord) if self.project in ("", each.project)
            ]
            return tuple(_details(connection, each) for each in context.visible("security-group", groups))

        return await context.controller.read(read)


@dataclass(frozen=True)
class ShowSecurityGroup(Request[SecurityGroupDetails]):
    """One."""

    action: ClassVar[str] = "security-group.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> SecurityGroupDetails:
        def read(connection: Connection) -> SecurityGroupDetails:
            group = store.named(connection, SecurityGroupRecord, self.name, self.project)
            context.require("security-group", group.name, group.project)
            return _details(connection, group)

        return await context.controller.read(read)


@dataclass(frozen=True)
class DeleteSecurityGroup(InProject[SecurityGroupRecord]):
    """An unused one."""

    action: ClassVar[str] = "security-group.delete"

    async def perform(self, context: Context) -> SecurityGroupRecord:
        return await context.controller.request(
            lambda t: security_groups.delete_group(t.connection, self.name, self.project)
        )


@dataclass(frozen=True)
class AddRule(InProject[RuleDetails]):
    """Allow more traffic."""

    action: ClassVar[str] = "security-group.allow"
    wanted: security_groups.NewRule

    async def perform(self, context: Context) -> RuleDetails:
        return await _change_rule(context, lambda t: security_groups.add_rule(t, self.name, self.project, self.wanted))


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
            server = store.named(connection, ServerRecord, self.name, self.project, lock=True)
            security_groups.change_groups(connection, server, self.add, self.remove)
            concerned = {server.id}
            for name in (*self.add, *self.remove):
                group = store.named(connection, SecurityGroupRecord, name, self.project)
                for rule in store.all_of(connection, RuleRecord, remote_group_id=group.id):
                    concerned |= _servers(connection, rule.group_id)
            return server, concerned

        server, concerned = await context.controller.request(work)
        await keeper.apply_for(context.controller.tools, concerned)
        return server
