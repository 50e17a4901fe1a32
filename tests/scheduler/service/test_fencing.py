"""Host failure, on a pool in memory that needs fencing, with BMCs in memory."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import pytest
import trio
from sqlalchemy import select
from trio.testing import MockClock

from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcLogin
from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import PowerAction, PowerState, Refused, VmFacts
from scheduler.errors import ServiceError
from scheduler.lifecycle.controller import Controller
from scheduler.lifecycle.failover import bmcs
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records import store
from scheduler.records.infrastructure.machines import MachineRecord, MachineState
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import ServerState, TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind
from scheduler.requests import hosts, servers
from scheduler.requests.base import Request
from scheduler.requests.hosts import EvacuateServer, FenceHost, ForceHostDown, SetHostBmc, ShowHostFencing
from scheduler.service.service import Caller, CloudService
from scheduler.sql.metadata import METADATA
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.scheduler.lifecycle.world import World

ADMIN = Caller("root", admin=True)
H1, H2, H3 = "p1h1", "p1h2", "p1h3"


@dataclass
class Site:
    """Three hosts. `off` are those without power, `cuts` the orders that their BMCs have got."""

    world: World = field(default_factory=lambda: World(hosts=3, zones=1, memory_gib=8))
    needs_fencing: bool = True
    signs: Signs = Signs.NONE
    off: set[str] = field(default_factory=set)
    cuts: list[str] = field(default_factory=list)
    bmc_fault: str = ""
    cloud: CloudService = field(init=False)

    def run(self, monkeypatch: pytest.MonkeyPatch, work: Callable[[], Awaitable[None]]) -> None:
        """`work` beside a running controller."""
        monkeypatch.setattr(power, "connect", lambda login: Chassis(self, login))

        async def main() -> None:
            tools, chooser = self.world.tools()
            tools.pools.links.clear()
            pool = self.world.pools["p1"]
            driver = FencedPool(self) if self.needs_fencing else MemoryHypervisor(pool)
            controller = Controller("one", tools, chooser, lambda _: driver, secrets=PoolSecrets(bytes(32)))
            self.cloud = self.world.service(controller)
            async with trio.open_nursery() as nursery:
                await nursery.start(controller.run)
                await trio.sleep(3)
                await work()
                nursery.cancel_scope.cancel()

        trio.run(main, clock=MockClock(autojump_threshold=0))

    async def ask(self, request: Request):
        """As an administrator."""
        return await self.cloud.ask(ADMIN, request)

    async def prepare(self, fence_after_s: float | None = None, **storage: str) -> None:
        """Servers on the first host, each on `shared` or `local` storage; and its BMC, if a silence is given."""
        for host in (H2, H3):
            await self.ask(hosts.DisableHost(host))
        for name, kind in storage.items():
            await self.ask(servers.CreateServer(NewServer(name, "demo", "small", "debian", storage=kind)))
        for host in (H2, H3):
            await self.ask(hosts.EnableHost(host))
        if fence_after_s is not None:
            await self.ask(SetHostBmc(H1, f"ipmi://{H1}", "admin", "s3cret", fence_after_s=fence_after_s))
        await trio.sleep(3)

    async def silence(self, *names: str) -> None:
        """They stop answering."""
        for name in names:
            self.world.pools["p1"].kill_host(name)
        await trio.sleep(3)

    async def state(self) -> str:
        """Of the first host."""
        return (await self.ask(hosts.ListHosts()))[0].state

    def running_on(self, name: str) -> str:
        """Where the pool runs a server."""
        [vm] = [vm for vm in self.world.pools["p1"].vms.values() if vm.server_id == self.world.server(name).id]
        return vm.host


@dataclass
class Chassis:
    """The BMC of the host that its address names."""

    site: Site
    login: BmcLogin

    async def is_off(self) -> bool:
        """As the site has it."""
        if self.site.bmc_fault == "silent" or self.login.password != "s3cret":
            raise BmcError("no session")
        return self.login.address.host in self.site.off

    async def cut_power(self) -> None:
        """One that is `stuck` accepts the order and does nothing."""
        self.site.cuts.append(self.login.address.host)
        if self.site.bmc_fault != "stuck":
            self.site.off.add(self.login.address.host)


class FencedPool(MemoryHypervisor):
    """A driver with the verbs of fencing."""

    def __init__(self, site: Site) -> None:
        super().__init__(*site.world.pools.values())
        self.site, self.fencing = site, self

    async def declare_dead(self, host: str) -> None:
        """Only a host without power may be."""
        assert host in self.site.off
        await super().declare_dead(host)
        self._pool.hosts[host] = replace(self._pool.hosts[host], fenced=True)

    async def signs_of_life(self, host: str) -> Signs:
        """As the site has it."""
        return self.site.signs

    async def take_over(self, server_id: str, host: str) -> VmFacts:
        """A halted VM of this pool has no host."""
        vm = await self.find_server(server_id)
        assert vm is not None
        assert vm.power is PowerState.HALTED
        return vm


def add_backup(site: Site, name: str, created_s: float, state: BackupState = BackupState.AVAILABLE) -> None:
    """A record of a backup of the server `db`."""
    source = site.world.server("db").id
    record = BackupRecord(name, name, "demo", SourceKind.SERVER, source, "db", state, created_s)
    site.world.ask(lambda transaction: store.add(transaction.connection, record))


def test_fencing_restarts_shared_servers_and_offers_a_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    """Running servers run elsewhere and stopped ones stay off. For a local disk, the newest good backup is offered."""
    site = Site()

    async def work() -> None:
        await site.prepare(0, a="shared", b="shared", c="shared", off="shared", db="local")
        await site.ask(servers.SwitchServer("off", "demo", PowerAction.CUT))
        add_backup(site, "old", 1000)
        add_backup(site, "new", 86400)
        add_backup(site, "bad", 90000, BackupState.DAMAGED)
        await trio.sleep(2)
        await site.silence(H1)
        assert await site.state() == "silent"
        assert (await site.ask(servers.ShowServer("db", "demo")))[0].recovery is None
        for request in (hosts.EvacuateHost(H1), EvacuateServer("a", "demo")):
            with pytest.raises(ServiceError, match="may still run; `ringstead host fence p1h1`"):
                await site.ask(request)
        drain = await site.ask(FenceHost(H1))
        await trio.sleep(15)
        assert (site.cuts, await site.state()) == ([H1], "fenced")
        assert {site.running_on(name) for name in "abc"} <= {H2, H3}
        assert (site.running_on("off"), site.world.server("off").state) == ("", ServerState.STOPPED)
        assert site.world.server("off").host_id != H1
        [stranded] = (await site.ask(ShowHostFencing(H1))).stranded
        assert shlex.split(stranded.recovery.command)[:6] == [
            "ringstead",
            "backup",
            "restore",
            "new",
            "--new-server",
            "db-restored",
        ]
        shown, _ = await site.ask(servers.ShowServer("db", "demo"))
        assert (shown.recovery, shown.record.state) == (stranded.recovery, ServerState.ACTIVE)
        [task] = [task for task in site.world.records(TaskRecord) if task.id == drain.task_id]
        assert task.state is TaskState.FAILED
        assert stranded.recovery.command in task.error

    site.run(monkeypatch, work)


def test_no_host_of_a_silent_pool_is_fenced(monkeypatch: pytest.MonkeyPatch) -> None:
    """The refusal names that as its cause."""
    site = Site()

    async def work() -> None:
        await site.prepare(0)
        site.world.pools["p1"].reachable = False
        with pytest.raises(ServiceError, match="p1h1 is not fenced: its whole pool is silent"):
            await site.ask(FenceHost(H1))
        assert not site.cuts

    site.run(monkeypatch, work)


def test_a_fenced_machine_is_shown_as_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """The host is a node, and its BMC is that of its machine."""
    site = Site()
    monkeypatch.setattr(bmcs, "is_own_nodes", lambda url: True)
    machine = MachineRecord("m", "m", MachineState.NODE, "ipmi", 0.0, power="on", node=H1)
    site.world.ask(lambda transaction: store.add(transaction.connection, machine))

    async def work() -> None:
        await site.prepare(0)
        await site.silence(H1)
        await site.ask(FenceHost(H1))
        assert (site.cuts, site.world.records(MachineRecord)[0].power) == ([H1], "off")

    site.run(monkeypatch, work)


@pytest.mark.parametrize("fault", ["stuck", "silent", "none"])
def test_without_confirmation_only_the_operator_fences(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    """Nothing restarts if the BMC is missing, does not answer, or leaves the power on. The operator's word then does."""
    site = Site()

    async def work() -> None:
        await site.prepare(None if fault == "none" else 0, web="shared")
        site.bmc_fault = fault
        await site.silence(H1)
        with pytest.raises(ServiceError, match="--is-off"):
            await site.ask(FenceHost(H1))
        assert (await site.state(), site.running_on("web")) == ("silent", H1)
        site.off.add(H1)
        await site.ask(FenceHost(H1, is_off=True))
        await trio.sleep(5)
        assert site.running_on("web") in (H2, H3)

    site.run(monkeypatch, work)


def test_a_host_that_answers_is_not_fenced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither a live one nor one whose libvirt is down, by its BMC or by anybody's word."""
    site = Site(signs=Signs.AGENT)

    async def work() -> None:
        await site.prepare(0, web="shared")
        for _ in range(2):
            for request in (FenceHost(H1), FenceHost(H1, is_off=True), ForceHostDown(H1)):
                with pytest.raises(ServiceError, match="host p1h1 answers"):
                    await site.ask(request)
            await site.silence(H1)
        assert site.cuts == []

    site.run(monkeypatch, work)


def test_a_host_is_forced_down_and_one_server_evacuated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers that wait for their turn are still known to have run."""
    site = Site(off={H1})

    async def work() -> None:
        await site.prepare(web="shared", db="local")
        await site.silence(H1)
        await site.ask(ForceHostDown(H1))
        await trio.sleep(10)
        with pytest.raises(ServiceError, match="it has no backup"):
            await site.ask(EvacuateServer("db", "demo"))
        await site.ask(EvacuateServer("web", "demo", H3))
        await trio.sleep(3)
        assert site.running_on("web") == H3

    site.run(monkeypatch, work)


def test_the_controller_fences_after_the_stated_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not before it, and once."""
    site = Site()

    async def work() -> None:
        await site.prepare(30, web="shared")
        await site.silence(H1)
        await trio.sleep(25)
        assert site.cuts == []
        await trio.sleep(25)
        assert site.cuts == [H1]
        assert site.running_on("web") in (H2, H3)
        [drain] = [task for task in site.world.records(TaskRecord) if task.kind == "drain"]
        assert drain.data.notices == ("host p1h1 was powered off after 30 s of silence",)

    site.run(monkeypatch, work)


@pytest.mark.parametrize(
    ("after_s", "storage", "silent", "signs", "why"),
    [
        (0, "shared", [H1], Signs.NONE, ""),
        (30, "shared", [H1], Signs.MACHINE, "its machine answers, although its agent does not"),
        (30, "shared", [H1, H2], Signs.NONE, "only 1 of 3 hosts answer, so the controller may be cut off"),
        (30, "local", [H1], Signs.NONE, "none of its running servers could restart elsewhere"),
    ],
)
def test_the_controller_holds_back(
    monkeypatch: pytest.MonkeyPatch, after_s: int, storage: str, silent: list[str], signs: Signs, why: str
) -> None:
    """It leaves the power on, and says why."""
    site = Site(signs=signs)

    async def work() -> None:
        await site.prepare(after_s, web=storage)
        await site.silence(*silent)
        await trio.sleep(50)
        assert (site.cuts, (await site.ask(ShowHostFencing(H1))).obstacle) == ([], why)

    site.run(monkeypatch, work)


def test_a_bmc_is_tested_before_it_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong password and another machine's BMC are refused; the password is in no table in the clear."""
    site = Site(off={"spare"})

    async def work() -> None:
        await site.prepare(0)
        for request, why in [
            (SetHostBmc(H2, f"ipmi://{H2}", "admin", "wrong"), "no session"),
            (SetHostBmc(H2, "ipmi://spare", "admin", "s3cret"), "not the BMC of the running p1h2"),
            (SetHostBmc(H2, f"ipmi://{H1}:623?cipher=3", "admin", "s3cret"), "is the BMC of host p1h1"),
            (SetHostBmc(H2, fence_after_s=60), "has no BMC"),
            (SetHostBmc(H1, "ipmi://elsewhere"), "needs a password"),
            (SetHostBmc(H1, fence_after_s=5), "30 seconds to a week"),
            (SetHostBmc(H1, fence_after_s=float("nan")), "30 seconds to a week"),
        ]:
            with pytest.raises(ServiceError, match=why):
                await site.ask(request)
        assert (await site.ask(SetHostBmc(H1, fence_after_s=60))).bmc.url == f"ipmi://{H1}"
        with site.world.engine.begin() as connection:
            assert "s3cret" not in repr([connection.execute(select(each)).all() for each in METADATA.sorted_tables])
        await site.ask(SetHostBmc(H1, url=""))
        assert (await site.ask(ShowHostFencing(H1))).bmc is None

    site.run(monkeypatch, work)


def test_a_pool_that_guards_its_disks_needs_no_fencing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its dead host is evacuated without a BMC's help, and never fenced unasked."""
    site = Site(needs_fencing=False)

    async def work() -> None:
        await site.prepare(0, web="shared")
        with pytest.raises(ServiceError, match="only libvirt hosts"):
            await site.ask(SetHostBmc(H1, fence_after_s=60))
        await site.silence(H1)
        assert await site.state() == "dead"
        await site.ask(hosts.EvacuateHost(H1))
        await trio.sleep(5)
        assert site.running_on("web") in (H2, H3)
        assert site.cuts == []

    site.run(monkeypatch, work)


def test_a_server_that_is_taken_over_and_does_not_start_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """It stays stopped on its new host, and the task says why."""
    site = Site()

    async def refuse(driver: FencedPool, server_id: str, action: PowerAction, host: str = "") -> VmFacts:
        vm = await driver.find_server(server_id)
        site.world.pools["p1"].vms[vm.uuid] = replace(vm, home=host)
        raise Refused("QEMU is missing")

    async def work() -> None:
        await site.prepare(0, a="shared")
        await site.silence(H1)
        monkeypatch.setattr(FencedPool, "power", refuse)
        await site.ask(FenceHost(H1))
        await trio.sleep(15)
        [task] = [task for task in site.world.records(TaskRecord) if task.kind == "evacuate"]
        assert task.data.notices == ("server a has a new host, but did not start: QEMU is missing",)
        assert (site.world.server("a").state, site.world.server("a").host_id != H1) == (ServerState.STOPPED, True)

    site.run(monkeypatch, work)
