"""Which clocks are set after a pause."""

import math

import pytest

from scheduler.libvirt.agent.servers.clocks import is_left_behind

YEAR_S = 365 * 86400


@pytest.mark.parametrize(
    ("lag_s", "paused_s_max", "is_set"),
    [(23, 80, True), (3600, math.inf, True), (0.3, 80, False), (-23, 80, False), (YEAR_S, 80, False)],
)
def test_only_a_lag_that_the_pause_explains_is_made_up_for(lag_s, paused_s_max, is_set):
    """A host whose clock is wrong must not spoil a guest's."""
    assert is_left_behind(lag_s, paused_s_max) is is_set
