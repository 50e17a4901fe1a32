"""`volume storage replace --wait` ends well only when all copies are current."""

import itertools
from dataclasses import replace

import pytest

from ringstead.commands.cloud.volume.storage_replace import follow_drive
from ringstead.errors import RingsteadError
from scheduler.drivers.storage import DriveProgress

BEGUN = DriveProgress("old", "new", False, disk_count=2, done_count=0, progress=0.0)
BLOCKED = replace(BEGUN, obstacle="no room")


def follow(states):
    """Each answer takes a second."""
    states, answers = iter(states), []

    def poll():
        answers.append(next(states))
        return answers[-1]

    return follow_drive(poll, quiet=False, now_s=lambda: len(answers))


def test_slow_progress_and_short_obstacles_are_waited_for(capsys):
    """Each change is shown."""
    slow = [replace(BEGUN, progress=step / 1000) for step in range(1000)]
    assert follow([*[BLOCKED] * 50, *slow, BLOCKED, replace(BEGUN, done_count=2)]).is_done
    assert "filling new: 0 of 2 disks, 99%" in capsys.readouterr().err


@pytest.mark.parametrize(("state", "why"), [(BLOCKED, "no room"), (BEGUN, "the copies make no progress")])
def test_the_wait_fails_if_the_copies_get_no_further(state, why):
    """It says why."""
    with pytest.raises(RingsteadError, match=f"new is not filled: {why}"):
        follow(itertools.repeat(state))
