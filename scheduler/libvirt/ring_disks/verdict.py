"""Which content of a block is right, given what each copy has and what its checksum says. Pure.

Invariants:
- A block that matches its checksum is never outvoted by damaged ones.
- A stale checksum never brings old data back. A copy of an earlier epoch counts only if it matches a checksum that is known
  to be up to date, or as a witness for data that a better copy has too.
- A copy that has lost power never outvotes one that has not.
- Zeros confirm nothing but a checksum of zeros, since a truncated file and an empty copy have them too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from scheduler.libvirt.ring_disks.checksums import NO_DATA, NO_SUM, lost_mask


class Rank(Enum):
    """How far a copy's data can be trusted in a comparison."""

    BEST = auto()
    """It is current, or as good as an election's source."""
    FLUSHED = auto()
    """It has at least every flushed write: it is of the source's epoch but has lost power, or that epoch was never used."""
    OLDER = auto()
    """It may lack flushed writes."""


@dataclass(frozen=True, slots=True)
class View:
    """One copy's blocks of a page. Without checksums, `actual` has digests and `stored` has zeros."""

    rank: Rank
    actual: Sequence[int]
    """Computed from the data, or NO_DATA. Zeros give 0."""
    stored: Sequence[int]
    is_checked: bool = False
    """Whether the region's checksums are complete and up to date."""
    is_intact: bool = False
    """Whether it has lost no write. The checksums that it has are then up to date, except for a write in flight."""

    def is_verified(self, index: int) -> bool:
        """Tell whether a block matches a checksum."""
        return self.actual[index] == self.stored[index] and (self.is_checked or self.stored[index] != 0)

    def lost_sectors(self, index: int) -> int:
        """Return the mask of a block's sectors that are marked as lost."""
        if self.actual[index] == NO_DATA or self.stored[index] == NO_SUM:
            return 0
        return lost_mask(self.actual[index], self.stored[index]) or 0

    def is_damaged(self, index: int) -> bool:
        """Tell whether the drive has failed to keep a block or its checksum."""
        if self.actual[index] == NO_DATA or self.stored[index] == NO_SUM:
            return True
        return self.is_checked and lost_mask(self.actual[index], self.stored[index]) is None

    def can_recognize(self, index: int) -> bool:
        """Tell whether a block's checksum would identify its content in a copy of an earlier epoch."""
        return self.is_checked and self.stored[index] not in (0, NO_SUM)

    def is_whole(self, index: int) -> bool:
        """Tell whether a block can be read and has no mark, right or not."""
        return self.actual[index] != NO_DATA and not self.lost_sectors(index)


class Basis(Enum):
    """Why a block's content is believed to be right, or that there is none."""

    CONFIRMED = auto()
    """By a checksum, or by a second copy."""
    UNOPPOSED = auto()
    """No other copy that counts has a readable block."""
    CONTESTED = auto()
    """Another copy that is as good has other data."""
    LOST = auto()
    """No copy has the whole block."""


Verdict = tuple[int, Basis]
"""The checksum of the right content, and why it is believed."""
_LOST = NO_DATA, Basis.LOST


def in_doubt(views: Sequence[View]) -> list[int]:
    """Return the blocks in which the copies differ, or in which a copy does not match its checksum."""
    rows: list[Sequence[int]] = []
    for view in views:
        rows += view.actual, view.stored
    if all(row == rows[0] for row in rows):
        return []
    columns = enumerate(zip(*rows, strict=True))
    return [index for index, values in columns if values.count(values[0]) < len(rows)]


def judge(views: Sequence[View], index: int, *, must_agree: bool) -> Verdict:
    """Return the checksum of one block's right content, and why it is believed. The first view is the source's.

    With `must_agree`, the best copies are current, so they differ only by damage. Otherwise a crash may have left them with
    different unflushed writes, each of which is right.
    """
    best = [view for view in views if view.rank is Rank.BEST]
    verified = [view for view in best if view.is_verified(index)]
    if verified and (not must_agree or len(best) == 1):
        return verified[0].actual[index], Basis.CONFIRMED
    if verified:
        return _among_current(best, verified, index)
    for rule in (_by_a_trusted_checksum, _by_agreement, _by_a_lone_copy):
        verdict = rule(views, best, index)
        if verdict is not None:
            return verdict
    return _LOST


def _among_current(best: list[View], verified: list[View], index: int) -> Verdict:
    """Choose by majority among current copies of which at least one matches its checksum. A tie is contested.

    A match alone is not enough: a drive that drops a write and its checksum leaves a block that matches, and is wrong.
    """
    without_sums = [view for view in best if view.stored[index] == 0 and not view.is_checked and view.is_whole(index)]
    votes = Counter(view.actual[index] for view in verified)
    if len(votes) == 1 and (len(without_sums) < 2 or verified[0].is_checked):
        return verified[0].actual[index], Basis.CONFIRMED
    votes.update(view.actual[index] for view in without_sums)
    (right, count), *others = votes.most_common()
    is_tied = len(verified) > 1 and bool(others) and others[0][1] == count
    return right, Basis.CONTESTED if is_tied else Basis.CONFIRMED


def _by_a_trusted_checksum(views: Sequence[View], best: list[View], index: int) -> Verdict | None:
    """Find the content that a damaged copy's checksum describes, in any copy."""
    trusted = [view.stored[index] for view in best if view.is_checked or view.is_intact]
    for view in views:
        found = view.actual[index]
        if found not in (0, NO_DATA) and found in trusted:
            return found, Basis.CONFIRMED
    # An empty copy has zeros too. But one of the same epoch would have any data that was flushed.
    has_hole = any(view.rank is not Rank.OLDER and view.actual[index] == view.stored[index] == 0 for view in views)
    if has_hole and any(view.is_checked and view.stored[index] == 0 for view in best):
        return 0, Basis.CONFIRMED
    return None


def _by_agreement(views: Sequence[View], best: list[View], index: int) -> Verdict | None:
    """Find content that one of the best copies shares with another copy of its epoch."""
    voters = [view for view in views if view.rank is not Rank.OLDER and view.is_whole(index)]
    for view in best:
        if not view.is_whole(index):
            continue
        found = view.actual[index]
        agreeing = [each for each in voters if each.actual[index] == found]
        if len(agreeing) < 2:
            continue
        # If their checksums agree too, both have the same damage. Otherwise it is the checksums that are damaged.
        stored = {each.stored[index] for each in agreeing}
        is_refuted = found == 0 or (len(stored) == 1 and NO_SUM not in stored)
        if not (is_refuted and any(each.is_checked for each in agreeing)):
            return found, Basis.CONFIRMED
    return None


def _by_a_lone_copy(views: Sequence[View], best: list[View], index: int) -> Verdict | None:
    """Take a block that nothing confirms, unless a copy's checksum or mark speaks against it."""
    flushed = [view for view in views if view.rank is Rank.FLUSHED]
    verified = [view for view in flushed if view.is_verified(index)]
    has_mark = any(view.lost_sectors(index) for view in best)
    has_checksum = any(view.is_checked and view.stored[index] != NO_SUM for view in best)
    if has_mark or has_checksum:
        return (verified[0].actual[index], Basis.UNOPPOSED) if verified else None
    unchecked_best = [view for view in best if view.is_whole(index) and not view.is_checked]
    unchecked_flushed = [view for view in flushed if view.is_whole(index) and not view.is_checked]
    candidates = unchecked_best or verified or unchecked_flushed
    if not candidates:
        return None
    older = {view.actual[index] for view in views if view.rank is Rank.OLDER}
    with_data = [view.actual[index] for view in candidates if view.actual[index] != 0]
    for found in with_data:
        if found in older:
            return found, Basis.CONFIRMED
    values = {view.actual[index] for view in candidates}
    right = with_data[0] if with_data else 0
    if len(values) > 1:
        return right, Basis.CONTESTED
    # A hole in a lone copy needs no witness: nothing says that there ever was data.
    is_hole = right == 0 and all(view.stored[index] == 0 for view in candidates)
    return right, Basis.CONFIRMED if is_hole else Basis.UNOPPOSED
