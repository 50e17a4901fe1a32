"""Load balancers: what can be asked for.

Every change names its load balancer, and answers when the host that runs it has acted. If that host is silent, the change
is still recorded, and the load balancer is PENDING_UPDATE until a host runs it again.

Parts are named as `Editor.find` and `Editor.pool` describe. A change of a part answers with the part's id.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

from sqlalchemy import Connection

from scheduler.answers.networks import BalancerDetails
from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.drivers.hypervisor import Unreachable
from scheduler.networks import host_limits, ports
from scheduler.networks.balancers import rules
from scheduler.networks.balancers.configuration import Configuration, read_configuration
from scheduler.networks.balancers.status import COUNTERS, Operating, Provisioning, operating_states
from scheduler.networks.balancers.wanted import Settings
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations import balancers, keeper, router_kinds
from scheduler.networks.operations.balancer_parts import Editor, with_settings
from scheduler.networks.operations.fabric import cluster_fabric, fabric_status, host_count
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.network.balancers import (
    PART_KINDS,
    BalancerRecord,
    ListenerRecord,
    MemberPoolRecord,
    MemberRecord,
    MonitorRecord,
    Part,
)
from scheduler.records.network.networks import FloatingIpRecord, NetworkRecord, PortRecord, SubnetRecord
from scheduler.records.types import HostRecord
from scheduler.requests.balancers import (
    AddListener,
    AddMemberPool,
    AddMembers,
    AddMonitor,
    CreateBalancer,
    DeleteBalancer,
    ListBalancers,
    RemoveListener,
    RemoveMember,
    RemoveMemberPool,
    RemoveMonitor,
    SetMembers,
    ShowBalancer,
    UpdateBalancer,
    UpdateListener,
    UpdateMember,
    UpdateMemberPool,
    UpdateMonitor,
)
from scheduler.requests.base import InProject
from scheduler.service.network.routers import HOST_PROBLEM
from scheduler.service.repeats import each_id, id_of, part_of, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext

T = TypeVar("T")


def _details(
    context: Context, connection: Connection, configuration: Configuration, fabric: FabricStatus
) -> BalancerDetails:
    record = configuration.record
    host_id, reported = fabric.active.get(record.id, ""), fabric.balancers.get(record.id, BalancerStatus())
    provisioning, problem = Provisioning.ACTIVE, ""
    if problems := fabric.problems.get(record.id):
        provisioning, problem = Provisioning.ERROR, problems[0]
        if problem in fabric.reporters and not context.sees("host", ""):
            problem = HOST_PROBLEM
    elif not host_id:
        provisioning = Provisioning.PENDING_UPDATE if record.updated_s else Provisioning.PENDING_CREATE
        problem = "no host runs it"
    host = store.find(connection, HostRecord, host_id) if context.sees("host", "") else None
    states = operating_states(configuration, reported.members if host_id else None)
    return BalancerDetails(
        configuration,
        store.get(connection, SubnetRecord, record.subnet_id).name,
        store.get(connection, NetworkRecord, record.network_id).name,
        next((each.name for each in store.all_of(connection, FloatingIpRecord, port_id=record.port_id)), ""),
        store.get(connection, PortRecord, record.port_id).group_ids,
        host.name if host else "",
        provisioning,
        problem,
        states,
        {
            each.id: {name: reported.listeners.get(each.id, {}).get(name, 0) for name in COUNTERS}
            for each in configuration.listeners
        },
        {key: reason for key, reason in reported.reasons.items() if states.get(key) is Operating.ERROR},
    )


@handles(ListBalancers)
async def list_balancers(request: ListBalancers, context: Context) -> tuple[BalancerDetails, ...]:
    fabric, project = fabric_status(context.pools), context.searched(request.project)

    def read(connection: Connection) -> tuple[BalancerDetails, ...]:
        ports.lock(connection)
        parts = (part for kind in PART_KINDS if request.id for part in store.filtered(connection, kind, id=request.id))
        balancer_id = next((part.balancer_id for part in parts), request.id)
        seen = context.visible("load-balancer", store.of_project(connection, BalancerRecord, project, balancer_id))
        return tuple(_details(context, connection, read_configuration(connection, each), fabric) for each in seen)

    return await context.read(read)


@handles(ShowBalancer)
async def show_balancer(request: ShowBalancer, context: Context) -> BalancerDetails:
    fabric = fabric_status(context.pools)

    def read(connection: Connection) -> BalancerDetails:
        ports.lock(connection)
        record = references.owned(connection, BalancerRecord, request.name, context.searched(request.project))
        context.require("load-balancer", record.name, record.project)
        return _details(context, connection, read_configuration(connection, record), fabric)

    return await context.read(read)


async def _require_carried(pools: Pools, network: NetworkRecord) -> None:
    if cluster_fabric(pools) is None:
        raise Unenforceable("load balancers run on libvirt hosts, and this cluster has none")
    if reason := await router_kinds.obstacle(pools, [network], on_hosts=True):
        raise Unenforceable(f"load balancers run on libvirt hosts, and none of them reaches that network: {reason}")


async def _change(context: Context, work: Callable[[TransactionContext], tuple[BalancerRecord, T]]) -> T:
    def locked(transaction: TransactionContext) -> tuple[BalancerRecord, T]:
        ports.lock(transaction.connection)
        return work(transaction)

    record, answer = await context.request(locked)
    await _applied(context, record)
    return answer


async def _edit(context: Context, request: InProject[T], edit: Callable[[Editor], T]) -> T:
    def work(transaction: TransactionContext) -> tuple[BalancerRecord, T]:
        record = references.owned(transaction.connection, BalancerRecord, request.name, request.project)
        editor = Editor(transaction, balancers.update(transaction, record, Settings()))
        answer = edit(editor)
        editor.commit()
        return record, answer

    return await _change(context, work)


async def _applied(context: Context, record: BalancerRecord | Part) -> None:
    with suppress(Unreachable):  # a client would take an error for "not created", and try again
        await keeper.apply_for(context.tools, [getattr(record, "balancer_id", record.id)])


_PART: Final = part_of(BalancerRecord, "balancer_id")


@handles(CreateBalancer)
@repeatable(BalancerRecord, wait=_applied)
async def create_balancer(request: CreateBalancer, context: Context) -> BalancerRecord:
    provider = request.provider or rules.PROVIDERS[0]
    rules.check_choice("provider", provider, rules.PROVIDERS)
    pools = [*request.pools, *(each.new_pool for each in request.listeners if each.new_pool)]
    rules.check_counts(len(request.listeners), len(pools), sum(len(each.members) for each in pools))
    wanted = await context.read(lambda c: balancers.network_of(c, request.vip, request.project))
    await _require_carried(context.pools, wanted)
    hosts = host_count(context.pools)

    def create(transaction: TransactionContext) -> tuple[BalancerRecord, BalancerRecord]:
        connection = transaction.connection
        network = balancers.network_of(connection, request.vip, request.project)
        if not request.vip.port:
            context.check_addresses(connection, network.id, request.project, request.vip.address)
        record = with_settings(
            balancers.draft(transaction, request.project, network, request.vip, id_=request.id), request.settings
        )
        record = add_record(
            transaction, replace(record, name=request.name, provider=provider), any_name=request.any_name
        )
        host_limits.check_leases(connection, hosts)
        if request.security_groups:
            balancers.set_groups(connection, record, request.security_groups)
        editor = Editor(transaction, record)
        for pool in request.pools:
            editor.add_pool(pool)
        for listener in request.listeners:
            editor.add_listener(listener)
        editor.commit()
        return record, record

    return await _change(context, create)


@handles(UpdateBalancer)
async def update_balancer(request: UpdateBalancer, context: Context) -> BalancerRecord:
    def update(transaction: TransactionContext) -> tuple[BalancerRecord, BalancerRecord]:
        record = references.owned(transaction.connection, BalancerRecord, request.name, request.project)
        if request.security_groups is not None:
            balancers.set_groups(transaction.connection, record, request.security_groups)
        return record, balancers.update(transaction, record, request.settings)

    return await _change(context, update)


@handles(DeleteBalancer)
async def delete_balancer(request: DeleteBalancer, context: Context) -> BalancerRecord:
    def delete(transaction: TransactionContext) -> BalancerRecord:
        ports.lock(transaction.connection)
        record = references.owned(transaction.connection, BalancerRecord, request.name, request.project)
        balancers.delete(transaction, record, cascade=request.cascade)
        return record

    record = await context.request(delete)
    await keeper.apply_for(context.tools, [record.id])
    return record


# ------------------------------------------------------------------------------------------------------------- listeners


@handles(AddListener)
@repeatable(ListenerRecord, id_of, find=_PART, wait=_applied)
async def add_listener(request: AddListener, context: Context) -> str:
    return await _edit(context, request, lambda editor: editor.add_listener(request.wanted, id_=request.id))


@handles(UpdateListener)
async def update_listener(request: UpdateListener, context: Context) -> str:
    return await _edit(
        context,
        request,
        lambda editor: editor.change_listener(editor.find(ListenerRecord, request.listener), request.settings),
    )


@handles(RemoveListener)
async def remove_listener(request: RemoveListener, context: Context) -> str:
    def remove(editor: Editor) -> str:
        return editor.remove_listener(editor.find(ListenerRecord, request.listener), with_pool=request.with_pool)

    return await _edit(context, request, remove)


# ---------------------------------------------------------------------------------------------------- pools and monitors


@handles(AddMemberPool)
@repeatable(MemberPoolRecord, id_of, find=_PART, wait=_applied)
async def add_member_pool(request: AddMemberPool, context: Context) -> str:
    def add(editor: Editor) -> str:
        return editor.add_pool(
            request.wanted, editor.find(ListenerRecord, request.listener) if request.listener else None, id_=request.id
        )

    return await _edit(context, request, add)


@handles(UpdateMemberPool)
async def update_member_pool(request: UpdateMemberPool, context: Context) -> str:
    return await _edit(
        context, request, lambda editor: editor.change_pool(editor.pool(request.member_pool), request.settings)
    )


@handles(RemoveMemberPool)
async def remove_member_pool(request: RemoveMemberPool, context: Context) -> str:
    return await _edit(context, request, lambda editor: editor.remove(editor.pool(request.member_pool)))


@handles(AddMonitor)
@repeatable(MonitorRecord, id_of, find=_PART, wait=_applied)
async def add_monitor(request: AddMonitor, context: Context) -> str:
    def add(editor: Editor) -> str:
        pool = editor.pool(request.member_pool)
        if request.replaces:
            with suppress(store.NoSuchRecord):
                editor.remove(editor.monitor(pool))
        return editor.add_monitor(pool, request.wanted, id_=request.id)

    return await _edit(context, request, add)


@handles(UpdateMonitor)
async def update_monitor(request: UpdateMonitor, context: Context) -> str:
    return await _edit(
        context,
        request,
        lambda editor: editor.change(editor.monitor(editor.pool(request.member_pool)), request.settings),
    )


@handles(RemoveMonitor)
async def remove_monitor(request: RemoveMonitor, context: Context) -> str:
    return await _edit(context, request, lambda editor: editor.remove(editor.monitor(editor.pool(request.member_pool))))


# --------------------------------------------------------------------------------------------------------------- members


@handles(AddMembers)
@repeatable(MemberRecord, id_of, find=_PART, wait=_applied, several=each_id)
async def add_members(request: AddMembers, context: Context) -> tuple[str, ...]:
    return await _edit(
        context,
        request,
        lambda editor: editor.add_members(editor.pool(request.member_pool), request.members, ids=request.ids),
    )


@handles(SetMembers)
async def set_members(request: SetMembers, context: Context) -> tuple[str, ...]:
    def edit(editor: Editor) -> tuple[str, ...]:
        return editor.set_members(editor.pool(request.member_pool), request.members, additive=request.additive)

    return await _edit(context, request, edit)


@handles(UpdateMember)
async def update_member(request: UpdateMember, context: Context) -> str:
    member_id = await _edit(
        context,
        request,
        lambda editor: editor.change_member(editor.member(request.member, request.member_pool), request.settings),
    )
    if request.confirmed:
        balancer = await context.read(
            lambda c: store.get(c, BalancerRecord, store.get(c, MemberRecord, member_id).balancer_id)
        )
        fabric = fabric_status(context.pools)
        # A silent host is not listed as running it, but may still send traffic to the member.
        if balancer.enabled and balancer.id not in fabric.active and (problems := fabric.problems.get("")):
            raise Unreachable(problems[0])
        await keeper.apply_for(context.tools, [balancer.id])
    return member_id


@handles(RemoveMember)
async def remove_member(request: RemoveMember, context: Context) -> str:
    return await _edit(
        context, request, lambda editor: editor.remove(editor.member(request.member, request.member_pool))
    )
