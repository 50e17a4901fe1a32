"""Load balancers: what can be asked for.

Every change names its load balancer, and answers when the host that runs it has acted. If that host is silent, the change
is still recorded, and the load balancer is PENDING_UPDATE until a host runs it again.

Parts are named as `Editor.find` and `Editor.pool` describe. A change of a part answers with the part's id.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import ClassVar, TypeVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.drivers.hypervisor import Unreachable
from scheduler.lifecycle.networking import balancers, keeper, router_kinds
from scheduler.lifecycle.networking.balancer_parts import Editor, with_settings
from scheduler.lifecycle.networking.fabric import cluster_fabric, fabric_status, host_count
from scheduler.lifecycle.operations import TransactionContext
from scheduler.lifecycle.pools import Pools
from scheduler.networks import host_limits, ports, quotas
from scheduler.networks.balancers import rules
from scheduler.networks.balancers.configuration import Configuration, read_configuration, read_configurations
from scheduler.networks.balancers.status import COUNTERS, Operating, Provisioning, operating_states
from scheduler.networks.balancers.wanted import (
    ListenerSettings,
    MemberSettings,
    MonitorSettings,
    NewListener,
    NewMember,
    NewMonitor,
    NewPool,
    PoolSettings,
    Settings,
    Vip,
)
from scheduler.networks.errors import Unenforceable
from scheduler.records import store
from scheduler.records.balancers import BalancerRecord, ListenerRecord
from scheduler.records.networks import FloatingIpRecord, NetworkRecord, PortRecord, SubnetRecord
from scheduler.records.types import HostRecord
from scheduler.service.routers import HOST_PROBLEM
from scheduler.service.service import Context, InProject, Request

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BalancerDetails:
    """A load balancer, and what its host reports.

    subnet, network   their names
    floating          the floating address that points at it, if any
    host              the name of the host that runs it, for callers who may see hosts
    problem           why it is not ACTIVE
    states            by the id of the load balancer and of each part
    counters          by listener id, then by the names in COUNTERS; they restart when it moves to another host
    reasons           why members are down, by id
    """

    configuration: Configuration
    subnet: str
    network: str
    floating: str
    group_ids: tuple[str, ...]
    host: str
    provisioning: Provisioning
    problem: str
    states: Mapping[str, Operating]
    counters: Mapping[str, Mapping[str, int]]
    reasons: Mapping[str, str] = field(default_factory=dict)

    @property
    def record(self) -> BalancerRecord:
        """The load balancer's own."""
        return self.configuration.record


def _details(
    context: Context, connection: Connection, configuration: Configuration, fabric: FabricStatus
) -> BalancerDetails:
    record = configuration.record
    host_id, reported = fabric.active.get(record.id, ""), fabric.balancers.get(record.id, BalancerStatus())
    provisioning, problem = Provisioning.ACTIVE, ""
    if problems := fabric.problems.get(record.id):
        provisioning, problem = Provisioning.ERROR, problems[0]
        if problem.startswith("host ") and not context.sees("host", ""):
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


@dataclass(frozen=True)
class ListBalancers(Request[tuple[BalancerDetails, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "load-balancer.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[BalancerDetails, ...]:
        fabric, project = fabric_status(context.controller.tools.pools), context.searched(self.project)

        def read(connection: Connection) -> tuple[BalancerDetails, ...]:
            found = read_configurations(connection, **({"project": project} if project else {}))
            seen = (each for each in found if context.visible("load-balancer", [each.record]))
            return tuple(_details(context, connection, each, fabric) for each in seen)

        return await context.controller.read(read)


@dataclass(frozen=True)
class ShowBalancer(Request[BalancerDetails]):
    """One."""

    action: ClassVar[str] = "load-balancer.show"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> BalancerDetails:
        fabric = fabric_status(context.controller.tools.pools)

        def read(connection: Connection) -> BalancerDetails:
            ports.lock(connection)
            record = references.owned(connection, BalancerRecord, self.name, context.searched(self.project))
            context.require("load-balancer", record.name, record.project)
            return _details(context, connection, read_configuration(connection, record), fabric)

        return await context.controller.read(read)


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
    with suppress(Unreachable):  # a client would take an error for "not created", and try again
        await keeper.apply_for(context.controller.tools, [record.id])
    return answer


async def _edit(context: Context, request: InProject[T], edit: Callable[[Editor], T]) -> T:
    def work(transaction: TransactionContext) -> tuple[BalancerRecord, T]:
        record = references.owned(transaction.connection, BalancerRecord, request.name, request.project)
        editor = Editor(transaction, balancers.update(transaction, record, Settings()))
        answer = edit(editor)
        editor.commit()
        return record, answer

    return await _change(context, work)


@dataclass(frozen=True)
class CreateBalancer(InProject[BalancerRecord]):
    """A load balancer with all its parts, or nothing. A listener may name one of `pools`.

    Without `security_groups`, a new port is not filtered, and a port that exists keeps its groups.
    """

    action: ClassVar[str] = "load-balancer.create"
    vip: Vip
    listeners: tuple[NewListener, ...] = ()
    pools: tuple[NewPool, ...] = ()
    security_groups: tuple[str, ...] = ()
    settings: Settings = field(default_factory=Settings)
    provider: str = ""
    any_name: bool = False

    async def perform(self, context: Context) -> BalancerRecord:
        provider = self.provider or rules.PROVIDERS[0]
        rules.check_choice("provider", provider, rules.PROVIDERS)
        wanted = await context.controller.read(lambda c: balancers.network_of(c, self.vip, self.project))
        await _require_carried(context.controller.tools.pools, wanted)
        hosts = host_count(context.controller.tools.pools)

        def create(transaction: TransactionContext) -> tuple[BalancerRecord, BalancerRecord]:
            connection = transaction.connection
            network = balancers.network_of(connection, self.vip, self.project)
            if not self.vip.port:
                context.check_addresses(connection, network.id, self.project, self.vip.address)
            record = with_settings(balancers.draft(transaction, self.project, network, self.vip), self.settings)
            record = balancers.named(connection, replace(record, provider=provider), self.name, any_name=self.any_name)
            store.add(connection, record)
            quotas.check(connection, self.project, "load_balancers")
            host_limits.check(connection, self.project, "load_balancers")
            host_limits.check_leases(connection, hosts)
            if self.security_groups:
                balancers.set_groups(connection, record, self.security_groups)
            editor = Editor(transaction, record)
            for pool in self.pools:
                editor.add_pool(pool)
            for listener in self.listeners:
                editor.add_listener(listener)
            editor.commit()
            return record, record

        return await _change(context, create)


@dataclass(frozen=True)
class UpdateBalancer(InProject[BalancerRecord]):
    """A disabled load balancer keeps its address and closes its listeners. None stays as it is."""

    action: ClassVar[str] = "load-balancer.update"
    settings: Settings = field(default_factory=Settings)
    security_groups: tuple[str, ...] | None = None

    async def perform(self, context: Context) -> BalancerRecord:
        def update(transaction: TransactionContext) -> tuple[BalancerRecord, BalancerRecord]:
            record = references.owned(transaction.connection, BalancerRecord, self.name, self.project)
            if self.security_groups is not None:
                balancers.set_groups(transaction.connection, record, self.security_groups)
            return record, balancers.update(transaction, record, self.settings)

        return await _change(context, update)


@dataclass(frozen=True)
class DeleteBalancer(InProject[BalancerRecord]):
    """With its parts, unless `cascade` is off. Its floating address and certificates stay with the project."""

    action: ClassVar[str] = "load-balancer.delete"
    cascade: bool = True

    async def perform(self, context: Context) -> BalancerRecord:
        def delete(transaction: TransactionContext) -> BalancerRecord:
            ports.lock(transaction.connection)
            record = references.owned(transaction.connection, BalancerRecord, self.name, self.project)
            balancers.delete(transaction, record, cascade=self.cascade)
            return record

        record = await context.request(delete)
        await keeper.apply_for(context.controller.tools, [record.id])
        return record


# ------------------------------------------------------------------------------------------------------------- listeners


@dataclass(frozen=True)
class AddListener(InProject[str]):
    """On another port."""

    action: ClassVar[str] = "load-balancer.listener-add"
    wanted: NewListener

    async def perform(self, context: Context) -> str:
        return await _edit(context, self, lambda editor: editor.add_listener(self.wanted))


@dataclass(frozen=True)
class UpdateListener(InProject[str]):
    """Anything but its protocol and port."""

    action: ClassVar[str] = "load-balancer.listener-update"
    listener: str
    settings: ListenerSettings = field(default_factory=ListenerSettings)

    async def perform(self, context: Context) -> str:
        return await _edit(
            context,
            self,
            lambda editor: editor.change_listener(editor.find(ListenerRecord, self.listener), self.settings),
        )


@dataclass(frozen=True)
class RemoveListener(InProject[str]):
    """With `with_pool`, its pool goes too, unless another listener uses it."""

    action: ClassVar[str] = "load-balancer.listener-remove"
    listener: str
    with_pool: bool = False

    async def perform(self, context: Context) -> str:
        def remove(editor: Editor) -> str:
            return editor.remove_listener(editor.find(ListenerRecord, self.listener), with_pool=self.with_pool)

        return await _edit(context, self, remove)


# ---------------------------------------------------------------------------------------------------- pools and monitors


@dataclass(frozen=True)
class AddMemberPool(InProject[str]):
    """For a listener that has none, or for none yet."""

    action: ClassVar[str] = "load-balancer.pool-add"
    wanted: NewPool
    listener: str = ""

    async def perform(self, context: Context) -> str:
        def add(editor: Editor) -> str:
            return editor.add_pool(self.wanted, editor.find(ListenerRecord, self.listener) if self.listener else None)

        return await _edit(context, self, add)


@dataclass(frozen=True)
class UpdateMemberPool(InProject[str]):
    """Anything but its protocol."""

    action: ClassVar[str] = "load-balancer.pool-update"
    member_pool: str = ""
    settings: PoolSettings = field(default_factory=PoolSettings)

    async def perform(self, context: Context) -> str:
        return await _edit(
            context, self, lambda editor: editor.change_pool(editor.pool(self.member_pool), self.settings)
        )


@dataclass(frozen=True)
class RemoveMemberPool(InProject[str]):
    """With its members and monitor."""

    action: ClassVar[str] = "load-balancer.pool-remove"
    member_pool: str = ""

    async def perform(self, context: Context) -> str:
        return await _edit(context, self, lambda editor: editor.remove(editor.pool(self.member_pool)))


@dataclass(frozen=True)
class AddMonitor(InProject[str]):
    """For a pool that has none; with `replaces`, for any."""

    action: ClassVar[str] = "load-balancer.monitor-add"
    member_pool: str = ""
    wanted: NewMonitor = field(default_factory=NewMonitor)
    replaces: bool = False

    async def perform(self, context: Context) -> str:
        def add(editor: Editor) -> str:
            pool = editor.pool(self.member_pool)
            if self.replaces:
                with suppress(store.NoSuchRecord):
                    editor.remove(editor.monitor(pool))
            return editor.add_monitor(pool, self.wanted)

        return await _edit(context, self, add)


@dataclass(frozen=True)
class UpdateMonitor(InProject[str]):
    """Anything but its kind."""

    action: ClassVar[str] = "load-balancer.monitor-update"
    member_pool: str = ""
    settings: MonitorSettings = field(default_factory=MonitorSettings)

    async def perform(self, context: Context) -> str:
        return await _edit(
            context, self, lambda editor: editor.change(editor.monitor(editor.pool(self.member_pool)), self.settings)
        )


@dataclass(frozen=True)
class RemoveMonitor(InProject[str]):
    """All of the pool's members then get connections, whether they answer or not."""

    action: ClassVar[str] = "load-balancer.monitor-remove"
    member_pool: str = ""

    async def perform(self, context: Context) -> str:
        return await _edit(context, self, lambda editor: editor.remove(editor.monitor(editor.pool(self.member_pool))))


# --------------------------------------------------------------------------------------------------------------- members


@dataclass(frozen=True)
class AddMembers(InProject[tuple[str, ...]]):
    """All of them or none."""

    action: ClassVar[str] = "load-balancer.member-add"
    members: tuple[NewMember, ...]
    member_pool: str = ""

    async def perform(self, context: Context) -> tuple[str, ...]:
        return await _edit(
            context, self, lambda editor: editor.add_members(editor.pool(self.member_pool), self.members)
        )


@dataclass(frozen=True)
class SetMembers(InProject[tuple[str, ...]]):
    """Make these the pool's members, in one step. With `additive`, the others stay."""

    action: ClassVar[str] = "load-balancer.member-set"
    members: tuple[NewMember, ...]
    member_pool: str = ""
    additive: bool = False

    async def perform(self, context: Context) -> tuple[str, ...]:
        def edit(editor: Editor) -> tuple[str, ...]:
            return editor.set_members(editor.pool(self.member_pool), self.members, additive=self.additive)

        return await _edit(context, self, edit)


@dataclass(frozen=True)
class UpdateMember(InProject[str]):
    """Anything but its address and port. Without `member_pool`, it is looked for in all pools."""

    action: ClassVar[str] = "load-balancer.member-update"
    member: str
    member_pool: str = ""
    settings: MemberSettings = field(default_factory=MemberSettings)

    async def perform(self, context: Context) -> str:
        return await _edit(
            context,
            self,
            lambda editor: editor.change_member(editor.member(self.member, self.member_pool), self.settings),
        )


@dataclass(frozen=True)
class RemoveMember(InProject[str]):
    """Without `member_pool`, it is looked for in all pools."""

    action: ClassVar[str] = "load-balancer.member-remove"
    member: str
    member_pool: str = ""

    async def perform(self, context: Context) -> str:
        return await _edit(context, self, lambda editor: editor.remove(editor.member(self.member, self.member_pool)))
