"""Several networks, subnets, ports, security groups or rules in one transaction: all or none.

A batch holds the requests for single things, and `may` is asked about each of them. `project` is that of the first.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import trio

from scheduler.answers.networks import NetworkDetails, SubnetDetails
from scheduler.errors import RequestError
from scheduler.networks.operations import keeper, security_groups
from scheduler.records.network.networks import NetworkRecord, PortRecord, RuleRecord, SecurityGroupRecord, SubnetRecord
from scheduler.requests.base import Request
from scheduler.requests.network_batches import (
    AddRulesToGroups,
    CreateNetworks,
    CreatePorts,
    CreateSecurityGroups,
    CreateSubnets,
)
from scheduler.service.network.networks import created_network, created_subnet, prepare_network, prepare_project_network
from scheduler.service.network.ports import record_ports
from scheduler.service.network.security_groups import RULE_ENFORCED, RULE_OF_GROUP, record_security_group
from scheduler.service.network.subnets import apply_subnets, record_subnet
from scheduler.service.repeats import Chosen, applied, each_id, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext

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


def _ids(batch: Any) -> Chosen:
    items = (*batch.provided, *batch.allocated) if isinstance(batch, CreateNetworks) else batch.wanted
    return [pair for item in items for pair in each_id(item)]


@handles(CreateNetworks)
@repeatable(NetworkRecord, created_network, several=_ids)
async def create_networks(request: CreateNetworks, context: Context) -> tuple[NetworkDetails, ...]:
    _admit(context, [*request.provided, *request.allocated])
    steps = []
    for provided in request.provided:
        steps.append(await prepare_network(provided, context))
        await trio.lowlevel.checkpoint()  # each looks at all hosts
    for allocated in request.allocated:
        steps.append(await prepare_project_network(allocated, context))
        await trio.lowlevel.checkpoint()
    return await _together(context, steps)


@handles(CreateSubnets)
@repeatable(SubnetRecord, created_subnet, wait=applied(), several=_ids)
async def create_subnets(request: CreateSubnets, context: Context) -> tuple[SubnetDetails, ...]:
    _admit(context, request.wanted)
    made = await _together(context, [partial(record_subnet, each) for each in request.wanted])
    await apply_subnets(context, *(each.record for each in made))
    return made


@handles(CreatePorts)
@repeatable(PortRecord, several=_ids)
async def create_ports(request: CreatePorts, context: Context) -> tuple[PortRecord, ...]:
    _admit(context, request.wanted)
    if sum(len(each.addresses) for each in request.wanted) > BATCH_ADDRESSES_MAX:
        raise RequestError(f"one request asks for at most {BATCH_ADDRESSES_MAX} addresses; send several")
    return await context.request(partial(record_ports, request.wanted, context))


@handles(CreateSecurityGroups)
@repeatable(SecurityGroupRecord, several=_ids)
async def create_security_groups(request: CreateSecurityGroups, context: Context) -> tuple[SecurityGroupRecord, ...]:
    _admit(context, request.wanted)
    return await _together(context, [partial(record_security_group, each) for each in request.wanted])


@handles(AddRulesToGroups)
@repeatable(RuleRecord, find=RULE_OF_GROUP, wait=RULE_ENFORCED, several=_ids)
async def add_rules_to_groups(request: AddRulesToGroups, context: Context) -> tuple[RuleRecord, ...]:
    def add(transaction: TransactionContext) -> tuple[tuple[RuleRecord, ...], set[str]]:
        added = (
            security_groups.add_rules(
                transaction, each.name, each.project, each.wanted, ids=each.ids, removed=each.removed
            )
            for each in request.wanted
        )
        rules = tuple(rule for each in added for rule in each)
        groups = {rule.group_id for rule in rules}
        return rules, {each for key in groups for each in security_groups.servers_in(transaction.connection, key)}

    _admit(context, request.wanted)
    rules, servers = await context.request(add)
    await keeper.apply_for(context.tools, servers)
    return rules
