"""The monitor on a simulated clock, with hosts that answer, hang and fail."""

from __future__ import annotations

from types import SimpleNamespace

import trio
from trio.testing import MockClock

from scheduler.drivers.hypervisor import HostFacts, PoolInventory, PowerState, Refused, VmFacts
from scheduler.drivers.metrics import Load, Sample
from scheduler.lifecycle.metrics.history import RETENTION_S
from scheduler.lifecycle.metrics.monitor import FRESH_S, INTERVAL_S, Monitor
from scheduler.pools.links import PoolLink, Pools
from scheduler.tasks.periodic import PeriodicJobs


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
        return Sample(INTERVAL_S, load, {"vm": load, "foreign": load})


def watched(*names: str) -> tuple[Monitor, PoolLink]:
    hosts = tuple(HostFacts(name, name, "", 0, 0, 0, 4, enabled=True, live=name != "dead") for name in names)
    vms = (
        VmFacts("vm", "web", PowerState.RUNNING, "source", 0, 1, server_id="web"),
        VmFacts("foreign", "other", PowerState.RUNNING, "source", 0, 1),
    )
    link = PoolLink(None, SimpleNamespace(metrics=Hosts()), PoolInventory("p", "p", "", hosts, (), (), (), vms), "")
    return Monitor(Pools(None, {"p": link})), link


async def test_hosts_that_hang_or_fail_hold_up_no_other(autojump_clock: MockClock) -> None:
    """The healthy host is measured at once and in every interval, and each failure has its reason."""
    monitor, _ = watched("hangs", "refuses", "breaks", "dead", "source")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run, PeriodicJobs())
        await trio.sleep(0.1)
        assert monitor.hosts.current("source", "source")[0] == Load(cpus=1)
        await trio.sleep(3 * INTERVAL_S)
        nursery.cancel_scope.cancel()
    assert monitor.hosts.current("source", "source")[1].cpu_s == 4 * INTERVAL_S
    assert len(monitor.hosts) == 1
    assert monitor.problems.keys() == {"hangs", "refuses", "breaks"}
    assert monitor.problems["refuses"] == "not permitted"


async def test_a_migrating_server_is_counted_once_and_a_foreign_vm_never(autojump_clock: MockClock) -> None:
    """Only the host on which the pool has it counts."""
    monitor, _ = watched("source", "target")
    await monitor.sample_all()
    assert monitor.servers.current("web", "source")[0] == Load(cpus=1)
    assert monitor.servers.current("web", "target") == (None, None)
    assert len(monitor.servers) == 1


async def test_figures_go_stale_and_histories_expire(autojump_clock: MockClock) -> None:
    """Nothing is kept of what has been gone for a day."""
    monitor, link = watched("source")
    await monitor.sample_all()
    link.problem = "it does not answer"
    await trio.sleep(FRESH_S + 1)
    await monitor.sample_all()
    assert (monitor.servers.current("web", "source"), len(monitor.servers)) == ((None, None), 1)
    await trio.sleep(RETENTION_S)
    await monitor.sample_all()
    assert len(monitor.servers) == len(monitor.hosts) == 0
