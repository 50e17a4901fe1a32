"""The rests of background work."""

import pytest
import trio

from scheduler.libvirt.ring_disks.pace import hurried


@pytest.mark.parametrize(("step_s", "rest_s"), [(0.03, 0.06), (20.0, 1.0)])
async def test_a_hurried_step_leaves_the_guest_time_to_catch_up(step_s, rest_s, autojump_clock):
    """One that has waited long for a copy does not rest for long."""
    async with hurried(1):
        await trio.sleep(step_s)
    assert trio.current_time() == pytest.approx(step_s + rest_s)
