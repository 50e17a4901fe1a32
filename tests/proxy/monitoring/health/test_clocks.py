"""What the verdict says of clocks."""

from __future__ import annotations

import pytest

from proxy.monitoring.health.clocks import with_clocks
from proxy.monitoring.health.verdict import HealthVerdict, Level
from storage_node.cluster_time import ClockReport

WELL = HealthVerdict(Level.WELL, "all data has 3 copies", "", "", 3, 3, None)
FEWER = HealthVerdict(Level.FEWER_COPIES, "2 of 3 copies", "", "c is down", 2, 3, None)


@pytest.mark.parametrize(
    ("offsets_s", "said"),
    [
        ({"a": 0.0, "b": 1.5, "c": -0.1}, ""),
        ({"a": 0.0, "b": 600.0, "c": 0.0}, ", but the clock of b is 10 minutes ahead; set it with NTP"),
        ({"a": -400 * 86_400.0, "b": 0.0, "c": 0.0}, ", but the clock of a is 400 days behind; set it with NTP"),
    ],
)
def test_a_wrong_clock_is_named(offsets_s: dict[str, float], said: str) -> None:
    """It needs attention; small differences do not."""
    verdict = with_clocks(WELL, ClockReport(offsets_s, 3))
    assert (str(verdict), verdict.level) == (WELL.text + said, Level.ATTENTION if said else Level.WELL)


def test_without_a_majority_no_clock_is_blamed() -> None:
    """And a worse problem keeps the first line."""
    verdict = with_clocks(FEWER, ClockReport({"a": 0.0, "b": -90.0}, 3))
    assert (verdict.level, str(verdict)) == (FEWER.level, FEWER.text)
    assert verdict.detail.startswith(
        "c is down; the clock of a is 90 seconds ahead of that of b, and no majority agrees"
    )


def test_it_is_said_when_deletion_waits() -> None:
    """One of two machines is no majority."""
    detail = with_clocks(FEWER, ClockReport({"a": 0.0}, 2)).detail
    assert detail == "c is down; nothing is deleted by age while only 1 of 2 machines tell their time"
