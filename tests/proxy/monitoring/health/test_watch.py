"""The verdict as a process keeps it for its pages."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from proxy.monitoring.health.watch import HealthWatch, replicator_backlog
from proxy.monitoring.node_metrics import GAUGE, Family, leave
from tests.storage_node.served_devices import until
from tests.support.small_cluster import small_cluster


def values(watch: HealthWatch, name: str) -> dict[str, float]:
    """A family's samples by device."""
    (family,) = [family for family in watch.families() if family.name == name]
    return {str(labels.get("device", "")): value for labels, value in family.samples}


async def test_a_dead_device_is_in_the_metrics_of_those_that_live() -> None:
    """Also where it is another machine's, whose own figures are gone with it."""
    async with small_cluster(3, local=False) as cluster:
        watch = HealthWatch(cluster.cluster)
        assert watch.families() == []
        await watch.poll()
        assert str(watch.verdict) == "all data has 3 copies"
        assert values(watch, "ringstead_cluster_status") == {"": 0}
        dead = cluster.nodes[1]
        await dead.stop()
        await cluster.until_connected(connected=False, nodes=[dead])
        await watch.poll()
        assert str(watch.verdict) == "2 of 3 copies: do not stop z1 or z3"
        assert values(watch, "ringstead_cluster_device_up") == {"d0": 1, "d1": 0, "d2": 1}
        assert values(watch, "ringstead_cluster_status") == {"": 2}
        assert values(watch, "ringstead_cluster_copies") == {"": 2}


async def test_what_the_node_knows_beside_its_devices_is_part_of_it(tmp_path: Path) -> None:
    """The replicator's backlog, as its service has left it, and what keeps the ring from being followed."""
    backlog = Family("ringstead_daemon_backlog", "", GAUGE)
    backlog.add(7, daemon="replicator")
    backlog.add(9, daemon="auditor")
    leave(tmp_path, "daemons", [backlog], 1_000.0)
    assert replicator_backlog(tmp_path, lambda: 1_001.0) == 7
    problem = ""
    async with small_cluster(3) as cluster:
        watch = HealthWatch(cluster.cluster, lambda: replicator_backlog(tmp_path, lambda: 1_001.0), lambda: problem)
        await watch.poll()
        assert "7 partitions are still being brought up to date" in str(watch.verdict)
        assert values(watch, "ringstead_ring_followed") == {"": 1}
        problem = "/etc is read-only"
        await watch.poll()
        assert problem in str(watch.verdict)
        assert values(watch, "ringstead_ring_followed") == {"": 0}


async def test_a_lost_connection_renews_the_verdict_without_a_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster's signal wakes the watch."""
    monkeypatch.setattr("proxy.monitoring.health.watch.ASK_S", float("inf"))
    monkeypatch.setattr("proxy.monitoring.health.watch.POLL_S", 0)
    async with small_cluster(3, local=False) as cluster, trio.open_nursery() as nursery:
        watch = HealthWatch(cluster.cluster)
        nursery.start_soon(watch.run)
        await until(lambda: str(watch.verdict) == "all data has 3 copies")
        await cluster.nodes[1].stop()
        await until(lambda: str(watch.verdict).startswith("2 of 3 copies"))
        nursery.cancel_scope.cancel()
