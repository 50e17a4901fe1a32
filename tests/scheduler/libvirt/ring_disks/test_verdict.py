"""Which content of a block is right."""

import pytest

from scheduler.libvirt.ring_disks.checksums import NO_DATA, marked
from scheduler.libvirt.ring_disks.verdict import Basis, Rank, View, judge

OLD, NEW, ROT, OTHER_ROT = 101, 102, 103, 104
LOST = NO_DATA, Basis.LOST


def checked(actual, stored, rank=Rank.BEST):
    return View(rank, [actual], [stored], is_checked=True, is_intact=rank is Rank.BEST)


def killed(actual, stored):
    """A copy whose process died while the region was marked."""
    return View(Rank.BEST, [actual], [stored], is_intact=True)


def powered_off(actual, stored, rank=Rank.BEST):
    return View(rank, [actual], [stored])


def without_sum(actual, rank=Rank.BEST):
    return View(rank, [actual], [0], is_intact=True)


ELECTIONS = {
    "a stale checksum brings no old data back": (
        [powered_off(NEW, OLD), checked(OLD, OLD, Rank.OLDER)],
        (NEW, Basis.UNOPPOSED),
    ),
    "two copies confirm each other after a power cut": (
        [powered_off(NEW, OLD), powered_off(NEW, 0)],
        (NEW, Basis.CONFIRMED),
    ),
    "a verified peer beats a block that may have rotted": (
        [powered_off(ROT, OLD), checked(OLD, OLD)],
        (OLD, Basis.CONFIRMED),
    ),
    "copies that lost power outvote nobody": (
        [without_sum(NEW), powered_off(OLD, OLD, Rank.FLUSHED), powered_off(OLD, OLD, Rank.FLUSHED)],
        (NEW, Basis.UNOPPOSED),
    ),
    "a live checksum recognizes its block anywhere": (
        [killed(ROT, NEW), checked(NEW, NEW, Rank.OLDER)],
        (NEW, Basis.CONFIRMED),
    ),
    "rot in a hole loses nothing": ([killed(0, 0), checked(ROT, 0)], (0, Basis.CONFIRMED)),
    "an empty copy confirms no hole": ([checked(NEW, 0), checked(0, 0, Rank.OLDER)], LOST),
    "an older copy does not replace a damaged block": ([checked(ROT, NEW), checked(OLD, OLD, Rank.OLDER)], LOST),
    "a crash does not make a lost block valid": (
        [powered_off(ROT, OLD), powered_off(OTHER_ROT, marked(OTHER_ROT, 255))],
        LOST,
    ),
}
CURRENT = {
    "one good copy is enough": ([checked(ROT, NEW), checked(ROT, NEW), checked(NEW, NEW)], (NEW, Basis.CONFIRMED)),
    "the same damage everywhere is damage": ([checked(ROT, NEW)] * 3, LOST),
    "so are three truncated files": ([checked(0, NEW), checked(0, ROT), checked(0, OTHER_ROT)], LOST),
    "equal data beats checksums that differ": ([checked(NEW, ROT), checked(NEW, OTHER_ROT)], (NEW, Basis.CONFIRMED)),
    "a dropped write is outvoted": ([checked(OLD, OLD), checked(NEW, NEW), checked(NEW, NEW)], (NEW, Basis.CONFIRMED)),
    "a learner breaks a tie": (
        [without_sum(ROT), without_sum(NEW), without_sum(NEW, Rank.OLDER)],
        (NEW, Basis.CONFIRMED),
    ),
    "an empty learner does not side with a truncated file": (
        [without_sum(0), without_sum(NEW), without_sum(0, Rank.OLDER)],
        (NEW, Basis.CONTESTED),
    ),
}


@pytest.mark.parametrize("case", [*ELECTIONS, *CURRENT])
def test_a_block_is_judged_by_checksums_first_and_votes_second(case):
    """Each case names what holds."""
    views, verdict = (ELECTIONS | CURRENT)[case]
    assert judge(views, 0, must_agree=case in CURRENT) == verdict
