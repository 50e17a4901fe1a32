"""A host's system disk is erased only while the other hosts have the disks on the ring."""

from __future__ import annotations

import pytest

from ringstead.services.controller.machines import ring_doubt
from scheduler.pools.safety.disks import AWAY, BEHIND, CURRENT, UNKNOWN, Copy, judge
from scheduler.pools.safety.ring import RingDisk, RingHealth, _troubles


@pytest.mark.parametrize(
    ("others", "doubt"),
    [
        ((CURRENT, CURRENT), ""),
        ((AWAY, BEHIND), "1 ring disk has no majority of current copies"),
        ((CURRENT, BEHIND), "1 ring disk has no majority of current copies"),
        ((CURRENT, UNKNOWN), "the state of 1 ring disk is unknown"),
    ],
)
def test_the_other_copies_decide(others: tuple[str, str], doubt: str) -> None:
    """A dead host that has no copy does not matter."""
    copies = [Copy(state, f"n{number}") for number, state in enumerate((AWAY, *others), 1)]
    health = RingHealth(True, troubles=tuple(_troubles([RingDisk("volume data", judge(copies))])))
    assert ring_doubt(health, ["n9"]).partition(",")[0] == doubt


def test_silence_is_no_proof() -> None:
    """Without any news, the cluster has no ring, unless those who would tell of it are down."""
    assert ring_doubt(RingHealth(False), []) == "the state of the ring disks is unknown"
    assert (ring_doubt(None, []), ring_doubt(None, ["n2"])) == ("", "host n2 is down too")
