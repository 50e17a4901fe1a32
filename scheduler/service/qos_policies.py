"""QoS policies and their bandwidth limits: what can be asked for.

As in Neutron, only administrators create and change policies. A project puts its own and the shared ones on its ports and
networks. A change is answered once the hosts of the servers concerned enforce it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import ClassVar, TypeVar

from sqlalchemy import Connection

from ring.messages import short
from scheduler import references
from scheduler.lifecycle.networking import keeper, qos
from scheduler.lifecycle.networking.notes import Notes, annotate, changed, check_text
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.networks import ports, xcp_limits
from scheduler.records import store
from scheduler.records.networks import Direction
from scheduler.records.qos import BandwidthLimitRecord, QosPolicyRecord
from scheduler.service.service import Context, InProject, Request

A = TypeVar("A")


@dataclass(frozen=True, slots=True)
class QosPolicyDetails:
    """A policy with its limits."""

    record: QosPolicyRecord
    limits: tuple[BandwidthLimitRecord, ...] = ()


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
    await keeper.apply_for(context.controller.tools, servers)
    return answer


@dataclass(frozen=True)
class CanLimitBandwidth(Request[bool]):
    """Whether the cluster has hosts that enforce QoS policies."""

    action: ClassVar[str] = "qos-policy.status"

    async def perform(self, context: Context) -> bool:
        return await context.controller.read(lambda c: xcp_limits.pool_kinds(c).has_libvirt)


@dataclass(frozen=True)
class ListQosPolicies(Request[tuple[QosPolicyDetails, ...]]):
    """All, or those that a project can use."""

    action: ClassVar[str] = "qos-policy.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[QosPolicyDetails, ...]:
        def read(connection: Connection) -> tuple[QosPolicyDetails, ...]:
            return tuple(
                _details(connection, each)
                for each in store.all_of(connection, QosPolicyRecord)
                if each.shared or (self.project in ("", each.project) and context.visible("qos-policy", [each]))
            )

        return await context.controller.read(read)


@dataclass(frozen=True, slots=True)
class Limit:
    """See `BandwidthLimitRecord`."""

    direction: Direction
    rate_kbps: int
    burst_kbit: int = 0


def _add_limit(transaction: TransactionContext, policy: QosPolicyRecord, limit: Limit) -> BandwidthLimitRecord:
    record = BandwidthLimitRecord(transaction.new_id(), policy.id, limit.direction, limit.rate_kbps, limit.burst_kbit)
    return qos.put_limit(transaction.connection, record)


@dataclass(frozen=True)
class CreateQosPolicy(InProject[QosPolicyDetails]):
    """With `any_name`, the name may be empty or in use."""

    action: ClassVar[str] = "qos-policy.create"
    limits: tuple[Limit, ...] = ()
    shared: bool = False
    is_default: bool = False
    notes: Notes = field(default_factory=Notes)
    any_name: bool = False

    async def perform(self, context: Context) -> QosPolicyDetails:
        context.require_operator("create QoS policies")

        def create(transaction: TransactionContext) -> QosPolicyDetails:
            connection, project = transaction.connection, check_name("project", self.project)
            ports.lock(connection)
            qos.require_hosts(connection)
            name = check_text("name", self.name) if self.any_name else check_name("QoS policy", self.name)
            if not self.any_name and store.count_of(connection, QosPolicyRecord, name=name, project=project):
                raise store.NameTaken(f"there is a QoS policy {name!r} already")
            policy = QosPolicyRecord(transaction.new_id(), name, project, self.shared, self.is_default)
            store.add(connection, policy)
            qos.check_policy(connection, policy)
            for limit in self.limits:
                _add_limit(transaction, policy, limit)
            return _details(connection, annotate(connection, policy, self.notes))

        return await context.request(create)


@dataclass(frozen=True)
class UpdateQosPolicy(InProject[QosPolicyDetails]):
    """None stays as it is. Each of `limits` replaces that of its direction, and with a rate of 0 removes it."""

    action: ClassVar[str] = "qos-policy.update"
    new_name: str | None = None
    shared: bool | None = None
    is_default: bool | None = None
    limits: tuple[Limit, ...] = ()
    notes: Notes = field(default_factory=Notes)

    async def perform(self, context: Context) -> QosPolicyDetails:
        def update(transaction: TransactionContext, policy: QosPolicyRecord) -> QosPolicyDetails:
            connection, name = transaction.connection, self.new_name and check_text("name", self.new_name)
            policy = changed(connection, policy, name=name, shared=self.shared, is_default=self.is_default)
            qos.check_policy(connection, policy)
            for limit in self.limits:
                for old in store.all_of(connection, BandwidthLimitRecord, policy_id=policy.id):
                    if old.direction is limit.direction:
                        store.remove(connection, BandwidthLimitRecord, old.id)
                if limit.rate_kbps:
                    _add_limit(transaction, policy, limit)
            return _details(connection, annotate(connection, policy, self.notes))

        return await _change(context, self, update)


@dataclass(frozen=True)
class DeleteQosPolicy(InProject[QosPolicyRecord]):
    """An unused one."""

    action: ClassVar[str] = "qos-policy.delete"

    async def perform(self, context: Context) -> QosPolicyRecord:
        def delete(transaction: TransactionContext, policy: QosPolicyRecord) -> QosPolicyRecord:
            qos.delete_policy(transaction.connection, policy)
            return policy

        return await _change(context, self, delete)


@dataclass(frozen=True)
class AddBandwidthLimit(InProject[BandwidthLimitRecord]):
    """For a direction that the policy does not limit yet."""

    action: ClassVar[str] = "qos-policy.limit-add"
    limit: Limit

    async def perform(self, context: Context) -> BandwidthLimitRecord:
        return await _change(context, self, lambda transaction, policy: _add_limit(transaction, policy, self.limit))


def _limit_of(connection: Connection, policy: QosPolicyRecord, limit_id: str) -> BandwidthLimitRecord:
    for limit in _details(connection, policy).limits:
        if limit.id == limit_id:
            return limit
    raise store.NoSuchRecord(f"the QoS policy has no limit {short(limit_id)!r}")


@dataclass(frozen=True)
class UpdateBandwidthLimit(InProject[BandwidthLimitRecord]):
    """The policy's limit with the id `rule`. None stays as it is."""

    action: ClassVar[str] = "qos-policy.limit-update"
    rule: str
    direction: Direction | None = None
    rate_kbps: int | None = None
    burst_kbit: int | None = None

    async def perform(self, context: Context) -> BandwidthLimitRecord:
        def update(transaction: TransactionContext, policy: QosPolicyRecord) -> BandwidthLimitRecord:
            old = _limit_of(transaction.connection, policy, self.rule)
            new = replace(
                old,
                direction=self.direction or old.direction,
                rate_kbps=old.rate_kbps if self.rate_kbps is None else self.rate_kbps,
                burst_kbit=old.burst_kbit if self.burst_kbit is None else self.burst_kbit,
            )
            return qos.put_limit(transaction.connection, new)

        return await _change(context, self, update)


@dataclass(frozen=True)
class RemoveBandwidthLimit(InProject[BandwidthLimitRecord]):
    """The policy's limit with the id `rule`."""

    action: ClassVar[str] = "qos-policy.limit-remove"
    rule: str

    async def perform(self, context: Context) -> BandwidthLimitRecord:
        def remove(transaction: TransactionContext, policy: QosPolicyRecord) -> BandwidthLimitRecord:
            limit = _limit_of(transaction.connection, policy, self.rule)
            store.remove(transaction.connection, BandwidthLimitRecord, limit.id)
            return limit

        return await _change(context, self, remove)
