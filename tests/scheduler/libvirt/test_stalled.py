"""The verdict on a server that waits for its disks on a host that answers."""

from __future__ import annotations

import pytest

from scheduler.libvirt.controller.losses import STOPPED_S_MAX
from scheduler.libvirt.controller.stalled import GRACE_S, HostStall, judge
from scheduler.libvirt.pausing import PAUSE_AFTER_S


@pytest.mark.parametrize(
    ("stall", "server_since_s", "now_s", "after_s", "obstacle"),
    [
        (HostStall(0, 0), 0, 60, 15, ""),
        (HostStall(0, 0), 0, 59, 15, "has 60 s"),
        (HostStall(0, 0), 45, 60, 15, ""),
        (HostStall(0, 0), 500, 510, 15, "has 60 s"),
        (HostStall(0, 0), 0, 999, 0, "turned off"),
        (HostStall(0, 999, is_excused=True), 0, 999, 15, "stopped in order"),
        (HostStall(0, 950), 0, 999, 15, "has 60 s"),
        (HostStall(0, STOPPED_S_MAX, is_excused=True), 0, STOPPED_S_MAX, 15, ""),
        (HostStall(0, 0), 0, STOPPED_S_MAX, 3600, "has 3645 s"),
    ],
)
def test_a_stalled_server_leaves_when_it_and_its_host_have_waited(stall, server_since_s, now_s, after_s, obstacle):
    """An orderly stop excuses the host for a time, and the wait begins again after it."""
    found = judge(stall, server_since_s, now_s, after_s)
    assert obstacle in found if obstacle else not found


def test_idle_guests_leave_together_with_busy_ones():
    """Otherwise the start order would not hold."""
    assert max(PAUSE_AFTER_S.values()) < GRACE_S
