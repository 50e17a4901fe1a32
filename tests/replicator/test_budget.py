"""How repair shares the time with clients, and the operator's limit with itself."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from proxy.store.replicas.repair_limit import limit_repair
from replicator.budget import MIXED_SHARE, RepairBudget
from replicator.daemons.rebuilder import RebuilderSettings, RebuildMeter
from replicator.pace import Speedometer
from replicator.throttle import Throttle
from ring.moves import MoveOrders
from storage_node.repair_time import BUSY_SHARE_MAX, LIMIT_S, SHARE_MIN, RepairLimits, phase_of
from storage_node.wire.operations import LimitRepair, Status, Written
from tests.support.fragment_daemons import daemon_node
from tests.support.small_cluster import small_cluster

STEP_S = 0.01


def now_us() -> int:
    return round(trio.current_time() * 1e6)


class OneNode:
    """Stands in for the `Cluster` of a proxy, the `Peers` of the daemons, and the client of their only device."""

    connected, version, rings = True, 6, ("new", "old")

    def __init__(self) -> None:
        peer = SimpleNamespace(client=self, device=SimpleNamespace(id=0, node="node"))
        self.local, self.by_id, self.replicas = (peer,), {0: peer}, {0: peer}
        self.time = SimpleNamespace(shared_us=now_us)
        self._limits = RepairLimits()

    def submit(self, operation: LimitRepair, on_answer) -> None:
        on_answer(Written(Status.APPLIED, self._limits.note(operation.percent, trio.current_time())))


async def shares(node: OneNode, cores: float, slowed_to: float, work_s_per_s: float = 1.0) -> tuple[float, float]:
    """The part of the time that repair works, and the part of their rate that clients keep, once both are steady."""
    work = RebuildMeter(RebuilderSettings(work_s_per_s=work_s_per_s), RepairBudget(node, shared_us=now_us))
    cpu_s, worked_s, working = 0.0, 0.0, False

    async def repair() -> None:
        nonlocal worked_s, working
        while await work.step():
            working = True
            await trio.sleep(STEP_S)
            worked_s, working = worked_s + STEP_S, False

    async def serve() -> None:
        nonlocal cpu_s
        while True:
            await trio.sleep(STEP_S)
            cpu_s += STEP_S * cores * (slowed_to if working else 1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(repair)
        nursery.start_soon(serve)
        nursery.start_soon(
            limit_repair, node, lambda: SimpleNamespace(connections=1, requests=cpu_s * 400), lambda: cpu_s
        )
        await trio.sleep(13)
        before = worked_s, cpu_s
        await trio.sleep(4)
        nursery.cancel_scope.cancel()
    return (worked_s - before[0]) / 4, (cpu_s - before[1]) / 4 / cores


@pytest.mark.parametrize(
    ("cores", "slowed_to", "share"),
    [(0.01, 0.5, 1.0), (0.2, 1.0, BUSY_SHARE_MAX), (0.9, 0.5, 0.37), (0.3, 0.05, SHARE_MIN)],
    ids=["idle", "undisturbed", "halved", "starved"],
)
async def test_repair_takes_what_clients_leave(autojump_clock, cores, slowed_to, share):
    """The more it slows them down the less it works, so that busy clients keep 70 % of their rate."""
    worked, kept = await shares(OneNode(), cores, slowed_to)
    assert worked == pytest.approx(share, abs=0.03)
    assert kept >= 0.7 or share == 1


async def test_the_operator_limits_the_rebuilders_time(autojump_clock):
    """`work_s_per_s` holds on an idle cluster too."""
    assert (await shares(OneNode(), 0.01, 1.0, work_s_per_s=0.1))[0] == pytest.approx(0.1, abs=0.02)


async def test_repair_holds_back_beside_an_earlier_release(autojump_clock):
    """Its proxies can't say that they are busy."""
    node = OneNode()
    node.version = 5
    assert (await shares(node, 0.01, 1.0))[0] == pytest.approx(MIXED_SHARE, abs=0.02)


async def test_all_daemons_work_in_the_same_part_of_a_period(autojump_clock):
    """One that comes late waits for the next period."""
    await trio.sleep(0.6)
    await RepairBudget(OneNode(), shared_us=now_us).wait_turn(0.5)
    assert phase_of(now_us()) < 0.01


async def test_the_rate_of_a_move_holds_once_for_both_daemons(autojump_clock):
    """Together they move what one would move alone."""
    budget = RepairBudget(OneNode(), lambda: MoveOrders(1, bytes_per_s=1000.0), now_us)
    budget.obey()

    async def move() -> None:
        throttle = Throttle(1e9, 1e9, shared=budget.take)
        for _ in range(50):
            await throttle.take(0, 100)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(move)
        nursery.start_soon(move)
    assert trio.current_time() == pytest.approx(9, abs=0.2)  # the first second's bytes need no wait


def test_the_lowest_limit_holds_until_it_ends():
    """A proxy that has died slows nothing down for long."""
    limits = RepairLimits()
    assert [limits.note(*told) for told in ((30, 0.0), (50, 1.0), (100, 2.0), (100, LIMIT_S))] == [30, 30, 30, 50]
    assert limits.note(100, 1 + LIMIT_S) == 100


async def test_a_limit_reaches_the_daemons_through_a_device():
    """A proxy tells one device, and the daemons of its node ask all."""
    async with small_cluster() as small, daemon_node(small) as node:
        await small.cluster.replicas[2].client.call(LimitRepair(40))
        await node.replicator.budget.wait_turn()
        await node.peers.remember()  # answers come in order
        assert node.replicator.statistics().time_share == node.rebuilder.statistics().time_share == 0.4


def test_a_speedometer_forgets_idle_times():
    """A repair that begins after a long rest shows its own rate, and one that stands still shows none."""
    meter = Speedometer()
    meter.note(0, 0.0)
    for second in range(5):
        meter.note(100 * second, 1000.0 + second)
    assert meter.rate_per_s(500, 1005.0) == 100
    assert meter.rate_per_s(500, 1030.0) == 0
