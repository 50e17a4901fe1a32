"""What all devices hold, estimated from some."""

import numpy as np
import pytest

from proxy.monitoring.health.stored import estimated_total
from ring.ring import NO_DEVICE, Ring
from ring.topology import Device

DEVICES = [
    Device(id=n, region=1, zone=1 + n // 2, node="127.0.0.1", port=6200 + n, name=f"d{n}", weight=1.0) for n in range(6)
]
RING = Ring(part_power=1, seed=0, epoch=1, devices=DEVICES, table=np.arange(6, dtype=np.uint32).reshape(3, 2))


@pytest.mark.parametrize("down", [set(), {0}, {1}, {0, 1}, {0, 3}])
def test_one_whole_zone_gives_the_exact_total(down: set[int]) -> None:
    """That holds even if all data is in one partition."""
    assert estimated_total(RING, RING.table, dict.fromkeys({0, 2, 4} - down, 100), down) == 300


def test_without_a_whole_zone_single_devices_are_the_sample() -> None:
    """If all are filling, as in a new cluster, their sum is all that is known."""
    assert estimated_total(RING, RING.table, dict.fromkeys((1, 2, 5), 50), {0, 3, 4}) == 300
    assert estimated_total(RING, RING.table, dict.fromkeys(range(6), 50), range(6)) == 300


def test_a_fractional_replica_count() -> None:
    """The table's empty places hold nothing."""
    assert estimated_total(RING, np.array([[0, 1], [2, NO_DEVICE]]), {0: 10, 1: 10}, {2}) == 30
