"""When a device is asked for background work."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from storage_node.server.housekeeping import keep_house


async def test_a_quiet_device_is_asked_seldom_and_a_commit_ends_that(autojump_clock: MockClock) -> None:
    """Once a second, and a tenth of a second after a commit."""
    asked_s = []
    published = trio.lowlevel.ParkingLot()
    device = SimpleNamespace(next_work=lambda: asked_s.append(trio.current_time()))
    committer = SimpleNamespace(group_count=0, wait_published=published.park)
    with trio.move_on_after(3.5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_house, device, committer)
            await trio.sleep(2.3)
            committer.group_count += 1
            published.unpark_all()
    assert asked_s == pytest.approx([0.1, 1, 2, 2.4, 3])
