"""The line of `status` on repair."""

from __future__ import annotations

import pytest

from ringstead.health.repair import RepairProgress

MIB = 1 << 20
IDLE = {"repair_bytes_per_s": 0.0, "left_s": 0.0, "time_share": 1.0, "paused": False}


def rebuilding(left_mib: int, mib_per_s: int, **others) -> dict:
    left_s = left_mib / mib_per_s if mib_per_s else 0.0
    return {**IDLE, "left_bytes": left_mib * MIB, "repair_bytes_per_s": mib_per_s * MIB, "left_s": left_s, **others}


@pytest.mark.parametrize(
    ("daemons", "text"),
    [
        ([rebuilding(100, 10), rebuilding(400, 10), IDLE], "20.0 MiB/s, 500.0 MiB of fragments left, about 40 s"),
        ([rebuilding(100, 10), rebuilding(400, 0)], "10.0 MiB/s, 500.0 MiB of fragments left"),
        (
            [rebuilding(100, 10), {}],
            "10.0 MiB/s, 100.0 MiB of fragments left, at least 10 s; not all nodes have reported",
        ),
        ([rebuilding(9, 0, paused=True)], "9.0 MiB of fragments left; a daemon is paused (`ringstead daemon list`)"),
        (
            [{**IDLE, "pending": 12, "repair_bytes_per_s": MIB, "left_s": 90.0, "time_share": 0.3}],
            "1.0 MiB/s, 12 partitions left, about 1 min 30 s; clients leave it 30% of the time",
        ),
        (
            [rebuilding(10, 10), {**IDLE, "pending": 12, "paused": True}],
            "10.0 MiB/s, 10.0 MiB of fragments and 12 partitions left; a daemon is paused (`ringstead daemon list`)",
        ),
        (
            [rebuilding(10, 10), {**IDLE, "pending": 12, "running_s": 25.0, "left_s": 90.0}],
            "10.0 MiB/s, 10.0 MiB of fragments and 12 partitions left, about 1 min 30 s",
        ),
        (
            [rebuilding(10, 10), {**IDLE, "pending": 12, "running_s": 25.0}],
            "10.0 MiB/s, 10.0 MiB of fragments and 12 partitions left",
        ),
    ],
)
def test_rates_add_up_and_the_slowest_node_decides_the_time(daemons, text):
    """No time is promised while a daemon with work stands still or does not report."""
    assert RepairProgress.of([[one] for one in daemons]).text == text


def test_the_daemons_of_one_node_share_its_rate():
    """The replicator has 20 MiB left, and gets all 10 MiB/s when the rebuilder is done."""
    replicator = {**IDLE, "pending": 12, "repair_bytes_per_s": MIB / 5, "left_s": 100.0}
    assert RepairProgress.of([[replicator, rebuilding(80, 9.8)]]).left_s == pytest.approx(10)


def test_a_round_that_copies_nothing_is_no_repair():
    """Replicas of a busy cluster always differ by the writes in flight."""
    assert RepairProgress.of([[{**IDLE, "pending": 12, "running_s": 1.0, "left_s": 1.0}, IDLE], [{}]]) is None
