"""QoS policies and their bandwidth limits: what can be asked for.

As in Neutron, only administrators create and change policies. A project puts its own and the shared ones on its ports and
networks. A change is answered once the hosts of the servers concerned enforce it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.networks import QosPolicyDetails
from scheduler.networks import ports, xcp_limits
from scheduler.networks.operations import keeper, qos
from scheduler.networks.operations.notes import annotate, changed, check_text
from scheduler.records import store
from scheduler.records.network.qos import BandwidthLimitRecord, QosPolicyRecord
from scheduler.requests.base import InProject
from scheduler.requests.qos_policies import (
    AddBandwidthLimit,
    CanLimitBandwidth,
    CreateQosPolicy,
    DeleteQosPolicy,
    Limit,
    ListQosPolicies,
    RemoveBandwidthLimit,
    UpdateBandwidthLimit,
    UpdateQosPolicy,
)
from scheduler.service.network.lists import candidates
from scheduler.service.repeats import applied, part_of, repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, check_name

A = TypeVar("A")


def _details(connection: Connection, policy: QosPolicyRecord) -> QosPolicyDetails:
    limits = store.all_of(connection, BandwidthLimitRecord, policy_id=policy.id)
    return QosPolicyDetails(policy, tuple(sorted(limits, key=lambda each: each.direction.value)))


async def _change(
    context: Context, request: InProject[A], change: Callable[[TransactionContext, QosPolicyRecord], A]
) -> A:
    """Change the policy that the request names, and wait for the hosts if its limits have changed."""
    context.require_operator("change QoS policies")

    def work(transaction: TransactionContext) -> tuple[A, set[str]]:
        connection = transaction.connection
        ports.lock(connection)
        policy = references.owned(connection, QosPolicyRecord, request.name, request.project)
        before, answer = _details(connection, policy), change(transaction, policy)
        return answer, set() if _details(connection, policy) == before else qos.limited_servers(connection, policy.id)

    answer, servers = await context.request(work)
    await keeper.apply_for(context.tools, servers)
    return answer


@handles(CanLimitBandwidth)
async def can_limit_bandwidth(request: CanLimitBandwidth, context: Context) -> bool:
    return await context.read(lambda c: xcp_limits.pool_kinds(c).has_libvirt)


@handles(ListQosPolicies)
async def list_qos_policies(request: ListQosPolicies, context: Context) -> tuple[QosPolicyDetails, ...]:
    def read(connection: Connection) -> tuple[QosPolicyDetails, ...]:
        return tuple(
            _details(connection, each)
            for each in candidates(connection, QosPolicyRecord, request.project, request.id, request.keys)
            if each.shared or (request.project in ("", each.project) and context.visible("qos-policy", [each]))
        )

    return await context.read(read)


def _add_limit(
    transaction: TransactionContext, policy: QosPolicyRecord, limit: Limit, *, id_: str = ""
) -> BandwidthLimitRecord:
    record = BandwidthLimitRecord(
        id_ or transaction.new_id(), policy.id, limit.direction, limit.rate_kbps, limit.burst_kbit
    )
    return qos.put_limit(transaction.connection, record)


@handles(CreateQosPolicy)
@repeatable(QosPolicyRecord, lambda transaction, policy: _details(transaction.connection, policy))
async def create_qos_policy(request: CreateQosPolicy, context: Context) -> QosPolicyDetails:
    context.require_operator("create QoS policies")

    def create(transaction: TransactionContext) -> QosPolicyDetails:
        connection, project = transaction.connection, check_name("project", request.project)
        ports.lock(connection)
        qos.require_hosts(connection)
        name = check_text("name", request.name) if request.any_name else check_name("QoS policy", request.name)
        if not request.any_name and store.count_of(connection, QosPolicyRecord, name=name, project=project):
            raise store.NameTaken(f"there is a QoS policy {name!r} already")
        policy = QosPolicyRecord(request.id or transaction.new_id(), name, project, request.shared, request.is_default)
        store.add(connection, policy)
        qos.check_policy(connection, policy)
        for limit in request.limits:
            _add_limit(transaction, policy, limit)
        return _details(connection, annotate(connection, policy, request.notes))

    return await context.request(create)


@handles(UpdateQosPolicy)
async def update_qos_policy(request: UpdateQosPolicy, context: Context) -> QosPolicyDetails:
    def update(transaction: TransactionContext, policy: QosPolicyRecord) -> QosPolicyDetails:
        connection, name = transaction.connection, request.new_name and check_text("name", request.new_name)
        policy = changed(connection, policy, name=name, shared=request.shared, is_default=request.is_default)
        qos.check_policy(connection, policy)
        for limit in request.limits:
            for old in store.all_of(connection, BandwidthLimitRecord, policy_id=policy.id):
                if old.direction is limit.direction:
                    store.remove(connection, BandwidthLimitRecord, old.id)
            if limit.rate_kbps:
                _add_limit(transaction, policy, limit)
        return _details(connection, annotate(connection, policy, request.notes))

    return await _change(context, request, update)


@handles(DeleteQosPolicy)
async def delete_qos_policy(request: DeleteQosPolicy, context: Context) -> QosPolicyRecord:
    def delete(transaction: TransactionContext, policy: QosPolicyRecord) -> QosPolicyRecord:
        qos.delete_policy(transaction.connection, policy)
        return policy

    return await _change(context, request, delete)


@handles(AddBandwidthLimit)
@repeatable(
    BandwidthLimitRecord,
    find=part_of(QosPolicyRecord, "policy_id"),
    wait=applied(lambda connection, limit: qos.limited_servers(connection, limit.policy_id)),
)
async def add_bandwidth_limit(request: AddBandwidthLimit, context: Context) -> BandwidthLimitRecord:
    return await _change(
        context, request, lambda transaction, policy: _add_limit(transaction, policy, request.limit, id_=request.id)
    )


def _limit_of(connection: Connection, policy: QosPolicyRecord, limit_id: str) -> BandwidthLimitRecord:
    for limit in _details(connection, policy).limits:
        if limit.id == limit_id:
            return limit
    raise store.NoSuchRecord(f"the QoS policy has no limit {short(limit_id)!r}")


@handles(UpdateBandwidthLimit)
async def update_bandwidth_limit(request: UpdateBandwidthLimit, context: Context) -> BandwidthLimitRecord:
    def update(transaction: TransactionContext, policy: QosPolicyRecord) -> BandwidthLimitRecord:
        old = _limit_of(transaction.connection, policy, request.rule)
        new = replace(
            old,
            direction=request.direction or old.direction,
            rate_kbps=old.rate_kbps if request.rate_kbps is None else request.rate_kbps,
            burst_kbit=old.burst_kbit if request.burst_kbit is None else request.burst_kbit,
        )
        return qos.put_limit(transaction.connection, new)

    return await _change(context, request, update)


@handles(RemoveBandwidthLimit)
async def remove_bandwidth_limit(request: RemoveBandwidthLimit, context: Context) -> BandwidthLimitRecord:
    def remove(transaction: TransactionContext, policy: QosPolicyRecord) -> BandwidthLimitRecord:
        limit = _limit_of(transaction.connection, policy, request.rule)
        store.remove(transaction.connection, BandwidthLimitRecord, limit.id)
        return limit

    return await _change(context, request, remove)
