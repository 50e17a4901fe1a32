"""The forecast of full disks, and the samples behind it."""

from __future__ import annotations

import json
import time

import pytest

from proxy.monitoring.health.forecast import DAY_S, HOUR_S, Sample, forecast
from proxy.monitoring.health.room_history import HOURS_KEPT, RoomHistory
from ringstead.commands.access import Target, open_store
from tests.conftest import ClusterFactory
from tests.support.small_cluster import small_cluster

GIB = 1024**3


def filling(hours: range, room_gib: int = 1000, layout: str = "a") -> list[Sample]:
    return [Sample(hour * HOUR_S, (room_gib - hour) * GIB, layout) for hour in hours]


def test_a_new_disk_changes_the_room_and_not_the_rate() -> None:
    """One GiB an hour stays one GiB an hour across a jump in the room."""
    found = forecast(filling(range(20)) + filling(range(20, 30), 5000, "b"), 240 * GIB, 30 * HOUR_S)
    assert found is not None
    assert found.bytes_per_day == pytest.approx(24 * GIB)
    assert (str(found), found.soon) == ("the first disk will be full in about 10 days", True)


def test_few_or_old_samples_give_no_forecast() -> None:
    """Five hours are too few, and what is older than a week does not count."""
    assert forecast([], GIB, 0) is None
    assert forecast(filling(range(6)), GIB, 6 * HOUR_S) is None
    assert forecast(filling(range(24)), GIB, 9 * DAY_S) is None


@pytest.mark.parametrize("freed_bytes", [0, GIB])
def test_disks_that_do_not_fill_get_no_date(freed_bytes: int) -> None:
    """Constant or growing room gives no date, unless there is none left."""
    samples = [Sample(hour * HOUR_S, hour * freed_bytes, "a") for hour in range(24)]
    assert str(forecast(samples, GIB, DAY_S)) == "the disks are not filling up"
    assert str(forecast(samples, 0, DAY_S)) == "the first disk is full"


async def test_samples_are_bounded_and_skip_outages() -> None:
    """A sample replaces the one of 30 days before, and none is taken while a device is down."""
    async with small_cluster(3) as small:
        history = RoomHistory(small.store)
        await history.measure()
        (first,) = await history.samples()
        later = Sample(first.time_s + HOURS_KEPT * HOUR_S, 5, "b")
        await history.add(later)
        await small.nodes[0].stop()
        await small.until_connected(connected=False, nodes=[small.nodes[0]])
        await history.measure()
        assert await history.samples() == [later]


@pytest.mark.cluster
async def test_status_shows_the_forecast(make_cluster: ClusterFactory) -> None:
    """The command reads the stored samples, for people and for programs."""
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1")
    now_s = time.time()
    async with open_store(Target(cluster.data).settings()) as store:
        for hour in range(24, 73):
            await RoomHistory(store).add(Sample(now_s - hour * HOUR_S, hour * GIB, "a"))
    assert "the first disk will be full in about" in cluster.ringstead("status").stdout
    found = json.loads(cluster.ringstead("status", "--json").stdout)
    rate = found["forecast"]["bytes_per_day"]
    assert rate == pytest.approx(24 * GIB, rel=0.1)
    assert found["forecast"]["full_in_s"] == pytest.approx(found["verdict"]["room_bytes"] / rate * DAY_S)
