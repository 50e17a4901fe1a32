"""Comparing one page of several copies, and planning what each must change. Pure.

Problem: copies differ after a crash, while one catches up, and where a drive has damaged a block. A wrong correction
would overwrite the last good content.

Idea: `verdict` decides each block. This turns the verdicts into ranges to copy, checksums to store and sectors to mark
as lost.

Invariants:
- A block is copied only from a copy whose data matches the verdict, and only to a copy in `changing`.
- A lost block is only listed. So is a contested block in a scrub.
- Only an election overwrites a contested block of a current copy.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

import xxhash

from scheduler.libvirt.ring_disks.checksums import NO_DATA, unpacked
from scheduler.libvirt.ring_disks.messages import DIGEST_BYTES, NO_DIGEST
from scheduler.libvirt.ring_disks.verdict import Basis, Rank, View, in_doubt, judge


class Purpose(Enum):
    """Why copies are compared. That decides which are corrected, and whether they may differ without damage."""

    ELECTION = auto()
    """Make a target and the source equal. Nothing is written meanwhile, and a crash may have left the copies different."""
    CATCH_UP = auto()
    """Make a learner equal to the current copies."""
    SCRUB = auto()
    """Make the current copies equal."""


def view_of_check(body: bytes, rank: Rank, *, is_intact: bool) -> View:
    """Decode a copy's reply to CHECK into its view of a page."""
    sums = unpacked(body[1:])
    count = len(sums) // 2
    return View(rank, sums[:count], sums[count:], is_checked=bool(body[0]), is_intact=is_intact)


def view_of_digests(body: bytes, rank: Rank, block_bytes: int) -> View:
    """Decode a copy's reply to DIGESTS into its view of a page, which has no stored checksums."""
    special = {NO_DIGEST: NO_DATA, bytes(xxhash.xxh3_128_digest(bytes(block_bytes))): 0}
    digests = [body[at : at + DIGEST_BYTES] for at in range(0, len(body), DIGEST_BYTES)]
    actual = tuple(special.get(digest, int.from_bytes(digest)) for digest in digests)
    return View(rank, actual, (0,) * len(actual))


@dataclass
class Plan:
    """The corrections of one page. Copies go by their place among the views, and blocks by theirs in the page."""

    right: dict[int, int] = field(default_factory=dict)
    """By block: the checksum of its right content."""
    copies: defaultdict[tuple[int, int], list[int]] = field(default_factory=lambda: defaultdict(list))
    """By the copy to read and the copy to write: the blocks."""
    sums: defaultdict[int, list[int]] = field(default_factory=lambda: defaultdict(list))
    """By copy: the blocks that are right, but lack their checksum."""
    lost: list[int] = field(default_factory=list)
    """The blocks that no copy has whole."""
    contested: list[int] = field(default_factory=list)
    unverified_count: int = 0
    bad: Counter[int] = field(default_factory=Counter)
    """By copy: how many blocks its drive had damaged, among those that it gets back."""
    misread: list[int] = field(default_factory=list)
    """The blocks for which a current copy may have served wrong data, since no checksum stopped it."""


def plan_page(views: Sequence[View], changing: Collection[int], purpose: Purpose, *, checksums: bool) -> Plan:
    """Plan how the copies in `changing` get the right content of each block."""
    plan = Plan()
    for index in _blocks_to_judge(views, checksums=checksums):
        right, basis = judge(views, index, must_agree=purpose is not Purpose.ELECTION)
        if basis is Basis.LOST:
            plan.lost.append(index)
            continue
        if basis is Basis.CONTESTED:
            plan.contested.append(index)
            if purpose is Purpose.SCRUB:
                continue
        plan.right[index] = right
        if basis is not Basis.CONFIRMED:
            plan.unverified_count += 1
        _plan_block(plan, views, changing, index, purpose, basis, checksums=checksums)
    return plan


def _blocks_to_judge(views: Sequence[View], *, checksums: bool) -> list[int]:
    """Return the indexes of the blocks that differ between the copies, or that are damaged or unreadable."""
    if checksums:
        return in_doubt(views)
    columns = enumerate(zip(*(view.actual for view in views), strict=True))
    return [index for index, digests in columns if len(set(digests)) > 1 or digests[0] == NO_DATA]


def _plan_block(
    plan: Plan,
    views: Sequence[View],
    changing: Collection[int],
    index: int,
    purpose: Purpose,
    basis: Basis,
    *,
    checksums: bool,
) -> None:
    """Add to the plan what each copy needs for one block: the right data from a copy that has it, or only its checksum."""
    right = plan.right[index]
    holders = [at for at, view in enumerate(views) if view.actual[index] == right]
    holder = next((at for at in holders if views[at].stored[index] == right), holders[0])
    for at, view in enumerate(views):
        is_current = purpose is not Purpose.ELECTION and view.rank is Rank.BEST
        is_kept = at not in changing or (is_current and basis is Basis.CONTESTED)
        if at not in holders and not is_kept:
            plan.copies[holder, at].append(index)
            plan.bad[at] += int(is_current or view.is_damaged(index))
            if is_current and view.is_whole(index) and not view.is_damaged(index):
                plan.misread.append(index)
        elif at in holders and checksums and view.stored[index] != right:
            # A copy that is read from must not fail that read for its wrong checksum.
            would_refuse = at == holder and (view.is_checked or view.stored[index] != 0)
            if would_refuse or not is_kept:
                plan.sums[at].append(index)
                plan.bad[at] += int(view.is_damaged(index))
