"""libvirt hosts that only keep a plan, behind the real driver and controller. They need no process or socket.

They answer at once or when a test lets them, so a test can choose the order of events and run on a mock clock.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import msgpack
import trio

from ringstead_common.cluster_keys import ClusterKeys
from scheduler.claims.sql import SqlClaims
from scheduler.drivers.hypervisor import HostFacts, PowerState, Refused, Unreachable
from scheduler.drivers.network_plan import NetworkPlan
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.agent.relay import relay_plan
from scheduler.libvirt.calls.host import AwaitChange, DescribeChanges
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.calls.networks import SWITCHED, ApplyPlan, ExchangeSignals, Identity, NetworkStatus, RelayPlan
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.model import Nic, Report, Vm, VmReport
from scheduler.libvirt.network.signals import SignalQueue
from scheduler.libvirt.report_changes import Reporter
from scheduler.libvirt.wire import NO_ANSWER, SILENCE_S, Access, Agent, Call, pack, unpack
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord
from scheduler.service.service import CloudService
from scheduler.sql.database import Database
from scheduler.tasks.tools import Tools
from tests.scheduler.lifecycle.world import Shelf
from tests.scheduler.served import ServedCloud

OWNER = "cluster"
_NOWHERE = "unix:/nonexistent/"
_REAL_CALL = Agent.call
_REAL_CALL_PACKED = Agent.call_packed


@dataclass
class ModelHost:
    """Its name is also its uuid. `calls` has all but those about reports and marks, with the plan that each one met."""

    name: str
    address: str
    bridges: tuple[str, ...] = ("br0", SWITCHED)
    status: NetworkStatus = field(
        default_factory=lambda: NetworkStatus(
            underlay_mtu=1500, devices={"eth0": 1500, "br0": 1500}, has_node_filter=False
        )
    )
    plan: NetworkPlan = field(default_factory=NetworkPlan)
    vms: tuple[VmReport, ...] = ()
    boot: str = "first"
    is_silent: bool = False
    report_stall_s: float = 0.0
    knows_relay: bool = True
    relay_stall_s: float = 0.0
    relayed: list[RelayPlan] = field(default_factory=list)
    network_agent: Agent | None = None
    """A real one, which then gets the plan."""
    signals: SignalQueue = field(default_factory=SignalQueue)
    reporter: Reporter = field(default_factory=lambda: Reporter(uuid.uuid4().hex))
    calls: list[tuple[Call, NetworkPlan]] = field(default_factory=list)

    @property
    def changes(self) -> list[ApplyPlan]:
        """That it was sent."""
        return [call for call, _ in self.calls if isinstance(call, ApplyPlan) and call.change is not None]

    def add_guest(self, server_id: str, power: PowerState = PowerState.RUNNING) -> None:
        """With one NIC on a network of the plan."""
        vm = Vm(server_id, OWNER, f"vm-{server_id}", server_id, 1, 1, 1, nics=(Nic(0, SWITCHED, "02:00:00:00:00:01"),))
        self.vms = (*self.vms, VmReport(vm, power))

    def report(self) -> Report:
        """As it is now."""
        facts = HostFacts(self.name, self.name, self.address, 1 << 30, 1 << 30, 0, 2, enabled=True, live=True)
        return Report(facts, self.boot, repr((self.boot, self.bridges, self.vms)), bridges=self.bridges, vms=self.vms)

    async def answer(self, call: Call):
        """As the agents would."""
        await trio.lowlevel.checkpoint()
        if self.is_silent:
            await trio.sleep(SILENCE_S)
            raise Unreachable(f"host {self.name} does not answer", NO_ANSWER)
        match call:
            case DescribeChanges():
                if self.report_stall_s:
                    await trio.sleep(self.report_stall_s)
                return self.reporter.answer(call, self.report())
            case AwaitChange():
                await trio.sleep(1)
                return True
            case ExchangeSignals():
                return await self.signals.exchange(call.answers, call.wait_s)
            case ReadMarks() | WriteMarks():
                return ()
            case RelayPlan() if not self.knows_relay:
                raise Refused(
                    f"host {self.name} runs an earlier version of Ringstead, which lacks RelayPlan; upgrade it"
                )
            case RelayPlan():
                self.relayed.append(call)
                answers = await relay_plan(SimpleNamespace(access=Access(b""), kept=None), call, None)
                await trio.sleep(self.relay_stall_s)
                return answers
        self.calls.append((call, self.plan))
        if self.network_agent is not None:
            return await _REAL_CALL(self.network_agent, replace(call, identity=Identity(self.name, bytes(32))))
        return self._apply(unpack(pack(call), ApplyPlan)) if isinstance(call, ApplyPlan) else None

    def _apply(self, call: ApplyPlan) -> NetworkStatus:
        if call.base != self.status.serial:
            return replace(self.status, accepted=False)
        if call.change is not None:
            assert call.serial > call.base
            self.plan = call.change.applied_to(NetworkPlan() if call.whole else self.plan)
            self.status = replace(self.status, serial=call.serial, digest=call.digest)
            self.status = replace(self.status, has_store_relay=self.plan.cluster.store_relay is not None)
            if self.status.has_node_filter is None:  # as release 0.3
                self.plan = replace(self.plan, cluster=replace(self.plan.cluster, node_filter=None))
            else:
                self.status = replace(self.status, has_node_filter=self.plan.cluster.node_filter is not None)
        return self.status


class ModelHosts(list[ModelHost]):
    """The hosts of one cluster."""

    def pool(self, notes: MemoryNotes | None = None) -> LibvirtPool:
        """A new driver, as each controller has one."""

        def members() -> list[Member]:
            return [Member(each.name, _NOWHERE + each.name) for each in self]

        return LibvirtPool("hosts", OWNER, Access(b""), members, notes or MemoryNotes())


@contextmanager
def model_hosts(count: int) -> Iterator[ModelHosts]:
    """They are called h1, h2 and so on. They answer until the block ends."""
    hosts = ModelHosts(ModelHost(f"h{number}", f"192.0.2.{number}") for number in range(1, count + 1))

    async def call(agent: Agent, call: Call, *_):
        if not agent.address.startswith(_NOWHERE):
            return await _REAL_CALL(agent, call)
        for host in hosts:
            if host.name == agent.name:
                return await host.answer(call)
        raise Unreachable(f"host {agent.name} does not answer", NO_ANSWER)

    async def call_packed(agent: Agent, packed: bytes, *rest):
        if not agent.address.startswith(_NOWHERE):
            return await _REAL_CALL_PACKED(agent, packed, *rest)
        _, fields = msgpack.unpackb(packed)
        return pack(await call(agent, unpack(fields, ApplyPlan)))

    with patch.object(Agent, "call", call), patch.object(Agent, "call_packed", call_packed):
        yield hosts


@asynccontextmanager
async def model_cloud(
    hosts: ModelHosts, folder: Path, may=lambda *question: True, now_s=time.time, keys: bytes | ClusterKeys = bytes(32)
) -> AsyncIterator[ServedCloud]:
    """A controller whose only pool is these hosts."""
    engine, shelf = open_database(sqlite_url(folder / "controller.db"), one_connection=True), Shelf()
    with engine.begin() as connection:
        if not store.count_of(connection, PoolRecord):
            store.add(connection, PoolRecord("hosts", "hosts", "libvirt://cluster", "", "cluster-key", 0, 0, 0.0))

    def connect(*_):
        return hosts.pool()

    claims = SqlClaims(engine, time.time)
    chooser = RingChooser(claims, time.monotonic)
    database, tracked = Database(engine, in_threads=False), TrackedClaims(claims, chooser.apply)
    tools = Tools(database, tracked, Pools(connect), chooser, shelf, now_s, lambda: str(uuid.uuid4()))
    secrets = PoolSecrets(keys)
    controller = Controller("one", tools, chooser, connect, ControllerSettings(), secrets=secrets)
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        await controller.refresher.poll()
        yield ServedCloud(None, controller, CloudService(controller, shelf, secrets, connect, may), shelf)
        nursery.cancel_scope.cancel()
    engine.dispose()
