"""Several networks, subnets, ports, security groups or rules in one transaction: all or none.

A batch holds the requests for single things, and `may` is asked about each of them. `project` is that of the first.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, TypeVar

from scheduler.errors import RequestError
from scheduler.lifecycle.networking import keeper, security_groups
from scheduler.lifecycle.operations import TransactionContext
from scheduler.records.networks import PortRecord, RuleRecord, SecurityGroupRecord
from scheduler.service.networks import CreateNetwork, CreateProjectNetwork, CreateSubnet, NetworkDetails, SubnetDetails
from scheduler.service.ports import CreatePort
from scheduler.service.security_groups import AddRules, CreateSecurityGroup
from scheduler.service.service import Context, Request

T = TypeVar("T")

BATCH_MAX: Final = 250
"""All other changes of networking wait for a batch."""
BATCH_ADDRESSES_MAX: Final = 2 * BATCH_MAX
"""The search for each reads all addresses of its subnet."""


def _admit(context: Context, requests: Sequence[Request[Any]]) -> None:
    if len(requests) > BATCH_MAX:
        raise RequestError(f"one request creates at most {BATCH_MAX} resources; send several")
    for resource in (each.resource for each in requests):
        context.require(resource.kind, resource.name, resource.project)


async def _together(context: Context, steps: Sequence[Callable[[TransactionContext], T]]) -> tuple[T, ...]:
    return await context.request(lambda transaction: tuple(step(transaction) for step in steps))


@dataclass(frozen=True)
class CreateNetworks(Request[tuple[NetworkDetails, ...]]):
    """Answers with the `provided` ones first. They come first so that no other takes the VLAN or VNI that they name."""

    action: ClassVar[str] = "network.create-batch"
    project: str
    provided: tuple[CreateNetwork, ...] = ()
    allocated: tuple[CreateProjectNetwork, ...] = ()

    async def perform(self, context: Context) -> tuple[NetworkDetails, ...]:
        wanted: list[CreateNetwork | CreateProjectNetwork] = [*self.provided, *self.allocated]
        _admit(context, wanted)
        return await _together(context, [await each.prepare(context) for each in wanted])


@dataclass(frozen=True)
class CreateSubnets(Request[tuple[SubnetDetails, ...]]):
    """Answered when the hosts serve them."""

    action: ClassVar[str] = "subnet.create-batch"
    project: str
    wanted: tuple[CreateSubnet, ...] = ()

    async def perform(self, context: Context) -> tuple[SubnetDetails, ...]:
        _admit(context, self.wanted)
        made = await _together(context, [each.record for each in self.wanted])
        await keeper.apply_for(context.controller.tools)
        return made


@dataclass(frozen=True)
class CreatePorts(Request[tuple[PortRecord, ...]]):
    """Ports without servers."""

    action: ClassVar[str] = "port.create-batch"
    project: str
    wanted: tuple[CreatePort, ...] = ()

    async def perform(self, context: Context) -> tuple[PortRecord, ...]:
        _admit(context, self.wanted)
        if sum(len(each.addresses) for each in self.wanted) > BATCH_ADDRESSES_MAX:
            raise RequestError(f"one request asks for at most {BATCH_ADDRESSES_MAX} addresses; send several")
        return await _together(context, [partial(each.record, context) for each in self.wanted])


@dataclass(frozen=True)
class CreateSecurityGroups(Request[tuple[SecurityGroupRecord, ...]]):
    """Groups with the cluster's default rules."""

    action: ClassVar[str] = "security-group.create-batch"
    project: str
    wanted: tuple[CreateSecurityGroup, ...] = ()

    async def perform(self, context: Context) -> tuple[SecurityGroupRecord, ...]:
        _admit(context, self.wanted)
        return await _together(context, [each.record for each in self.wanted])


@dataclass(frozen=True)
class AddRulesToGroups(Request[tuple[RuleRecord, ...]]):
    """Answered when the hosts enforce them."""

    action: ClassVar[str] = "security-group.allow-batch"
    project: str
    wanted: tuple[AddRules, ...] = ()

    async def perform(self, context: Context) -> tuple[RuleRecord, ...]:
        def add(transaction: TransactionContext) -> tuple[tuple[RuleRecord, ...], set[str]]:
            added = (
                security_groups.add_rules(transaction, each.name, each.project, each.wanted) for each in self.wanted
            )
            rules = tuple(rule for each in added for rule in each)
            groups = {rule.group_id for rule in rules}
            return rules, {each for key in groups for each in security_groups.servers_in(transaction.connection, key)}

        _admit(context, self.wanted)
        rules, servers = await context.request(add)
        await keeper.apply_for(context.controller.tools, servers)
        return rules
