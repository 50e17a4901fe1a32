"""The monitor on a simulated clock, with hosts that answer, hang and fail."""

from __future__ import annotations

from types import SimpleNamespace

import trio
from trio.testing import MockClock

from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.drivers.hypervisor import AttachedDisk, HostFacts, PoolInventory, PowerState, Refused, VmFacts
from scheduler.drivers.metrics import BalancerLoad, Load, Sample
from scheduler.lifecycle.metrics.histories import FRESH_S, INTERVAL_S
from scheduler.lifecycle.metrics.monitor import Monitor, Subjects
from scheduler.lifecycle.metrics.points import Subject
from scheduler.lifecycle.metrics.retention import DAY_S, HOUR_S
from scheduler.pools.links import PoolLink, Pools
from scheduler.tasks.periodic import PeriodicJobs

WEB, DATA, FRONT = (Subject(name, "demo", 1.0) for name in ("web", "data", "front"))


class Hosts:
    """Each host does what its name says. All report the VMs `vm` and `foreign`, as if they were migrating."""

    async def sample(self, host: str) -> Sample:
        if host == "hangs":
            await trio.sleep_forever()
        if host == "refuses":
            raise Refused("not permitted")
        if host == "breaks":
            raise KeyError("a defect")
        load = Load(cpus=1 if host == "source" else 3)
        return Sample(INTERVAL_S, load, {"vm": load, "foreign": load}, {("vm", "vdb"): Load(read_bytes_per_s=7)})


def watched(*names: str) -> tuple[Monitor, PoolLink]:
    hosts = tuple(HostFacts(name, name, "", 0, 0, 0, 4, enabled=True, live=name != "dead") for name in names)
    vms = (
        VmFacts(
            "vm",
            "web",
            PowerState.RUNNING,
            "source",
            0,
            1,
            server_id="web",
            disks=(AttachedDisk("", "vdb", True, "data"),),
        ),
        VmFacts("foreign", "other", PowerState.RUNNING, "source", 0, 1),
    )
    link = PoolLink(None, SimpleNamespace(metrics=Hosts()), PoolInventory("p", "p", "", hosts, (), (), (), vms), "")

    async def read_cached(_: object) -> Subjects:
        return Subjects({"web": WEB}, {"data": DATA}, {"front": FRONT})

    database = SimpleNamespace(read_cached=read_cached)
    tools = SimpleNamespace(pools=Pools(None, {"p": link}), database=database, now_s=trio.current_time, metrics=None)
    return Monitor(tools), link


async def test_hosts_that_hang_or_fail_hold_up_no_other(autojump_clock: MockClock) -> None:
    """The healthy host is measured at once and in every interval, and each failure has its reason."""
    monitor, _ = watched("hangs", "refuses", "breaks", "dead", "source")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run, PeriodicJobs())
        await trio.sleep(0.1)
        assert monitor.hosts.current(Subject("source"), "source")[0] == Load(cpus=1)
        await trio.sleep(3 * INTERVAL_S)
        nursery.cancel_scope.cancel()
    assert monitor.hosts.current(Subject("source"), "source")[1].cpu_s == 4 * INTERVAL_S
    assert len(monitor.hosts) == 1
    assert monitor.problems.keys() == {"hangs", "refuses", "breaks"}
    assert monitor.problems["refuses"] == "not permitted"


async def test_a_migrating_server_is_counted_once_and_a_foreign_vm_never(autojump_clock: MockClock) -> None:
    """Only the host on which the pool has it counts."""
    monitor, _ = watched("source", "target")
    await monitor.sample_all()
    assert monitor.servers.current(WEB, "source")[0] == Load(cpus=1)
    assert monitor.servers.current(WEB, "target") == (None, None)
    assert len(monitor.servers) == 1
    assert monitor.volumes.current(DATA)[1].read_bytes == 7 * INTERVAL_S


async def test_figures_go_stale_and_histories_expire(autojump_clock: MockClock) -> None:
    """Nothing is kept of what has been gone for a day."""
    monitor, link = watched("source")
    await monitor.sample_all()
    link.problem = "it does not answer"
    await trio.sleep(FRESH_S + 1)
    await monitor.sample_all()
    assert (monitor.servers.current(WEB, "source"), len(monitor.servers)) == ((None, None), 1)
    await trio.sleep(DAY_S + HOUR_S)
    await monitor.sample_all()
    assert len(monitor.servers) == len(monitor.hosts) == 0


async def test_a_balancer_that_restarts_or_moves_has_a_gap(autojump_clock: MockClock) -> None:
    """So do the requests on a host whose release does not count them."""
    monitor, link = watched()

    async def load_after(host: str, **counters: int) -> BalancerLoad | None:
        await trio.sleep(10)
        balancers = {"front": BalancerStatus(listeners={"http": {"active_connections": 2, **counters}})}
        status = FabricStatus({}, {"front": host}, balancers, answered_s={host: trio.current_time()})
        link.hypervisor.fabric = SimpleNamespace(status=lambda: status)
        await monitor.sample_all()
        return monitor.balancers.current(FRONT)[0]

    assert await load_after("a", requests=100, total_connections=10) is None
    assert await load_after("a", requests=150, total_connections=20) == BalancerLoad(5, 1, 2)
    assert await load_after("a", requests=3, total_connections=1) == BalancerLoad(None, None, 2)
    assert await load_after("old", total_connections=900) == BalancerLoad(None, None, 2)
    assert await load_after("old", total_connections=900) == BalancerLoad(None, 0, 2)
