"""Which versions in a page of a container's versions have ended by lifecycle rules, decided.

Problem: a version is covered since the next newer one was written, and rules may keep a number of the newest covered ones.
So a line of the listing says nothing without those before it, which may be on an earlier page.

Idea: a page that ends inside a name leaves that name to the next one. Only where one name fills a whole page does the next
page begin inside it; then more newer versions were passed than any rule can keep, and the marker says when the last of them
was written.

Rows have no tags, and clients go on while a page is worked through. So each version is judged again just before it is
deleted (`still_due`).

Invariant: pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from proxy.store.bucket_settings.lifecycle import DAY_US, Candidate, Ending, Rule, marker_ending, noncurrent_ending
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.version_names import parse_id
from storage_node.timestamp import microseconds

KEPT_MAX: Final = 100
"""The most newer versions that a rule can ask to be kept."""


class DueVersion(NamedTuple):
    """A version that has ended, as far as its row says."""

    name: bytes
    version: str
    covered_us: int
    """When the next newer one was written; 0 for a delete marker that is the only version."""


def complete_names(items: Sequence[ListedVersion], *, truncated: bool) -> Sequence[ListedVersion]:
    """Leave out the last name, if more of it may follow. Returns the whole page where it has no other name."""
    if not truncated or items[0].name == items[-1].name:
        return items
    last = items[-1].name
    return [item for item in items if item.name != last]


def aged_versions(
    items: Iterable[ListedVersion], behind: tuple[bytes, str], behind_us: int
) -> Iterator[tuple[ListedVersion, int, int]]:
    """Each version, how many noncurrent ones are newer (-1: it is current), and when it was covered. See `due_versions`."""
    behind_us = max(behind_us, microseconds(parse_id(behind[1])))
    for name, versions in groupby(items, lambda item: item.name):
        newer, covered_us = (KEPT_MAX, behind_us) if name == behind[0] else (-1, 0)
        for version in versions:
            yield version, newer, covered_us
            newer, covered_us = newer + 1, microseconds(version.row.timestamp)


def due_versions(
    rules: Iterable[Rule],
    items: Iterable[ListedVersion],
    behind: tuple[bytes, str],
    *,
    open_end: bool,
    until_us: int,
    day_us: int = DAY_US,
    behind_us: int = 0,
) -> list[DueVersion]:
    """Return the versions that ended by `until_us`.

    `behind`: name and id that the page before this one ended with, if more versions of that name could follow. `open_end`:
    more of the last name may follow now. `behind_us`: the time that the row of `behind` shows, which for a rule's delete
    marker is later than its id.
    """
    rules, items = tuple(rules), tuple(items)
    counts = Counter(item.name for item in items)
    due: list[DueVersion] = []
    for version, newer, covered_us in aged_versions(items, behind, behind_us):
        found: Ending | None = None
        candidate = Candidate(version.name, version.row.size_bytes, microseconds(version.row.timestamp))
        if newer >= 0:
            found = noncurrent_ending(rules, candidate, covered_us, newer, day_us)
        elif version.delete_marker and counts[version.name] == 1 and not open_end:
            found = marker_ending(rules, candidate, day_us)
        if found is not None and found.at_us <= until_us:
            due.append(DueVersion(version.name, version.version, covered_us))
    return due


def lines_needed(rules: Iterable[Rule]) -> int:
    """How many of a name's newest versions `still_due` needs: the current one, those that are kept, and one more."""
    return 2 + max((rule.newer_noncurrent_versions for rule in rules), default=0)


def still_due(
    rules: Iterable[Rule], due: DueVersion, candidate: Candidate, newest: Sequence[ListedVersion], day_us: int = DAY_US
) -> Ending | None:
    """Return when a version ends, given what it is now, with its tags, and the first `lines_needed` versions of its name."""
    index = next((index for index, line in enumerate(newest) if line.version == due.version), len(newest))
    if index == 0:
        return marker_ending(rules, candidate, day_us) if len(newest) == 1 and newest[0].delete_marker else None
    covered_us = microseconds(newest[index - 1].row.timestamp) if index < len(newest) else due.covered_us
    if not covered_us:
        return None  # it was the only version when the page was read
    # A null version may have been written anew since then.
    return noncurrent_ending(rules, candidate, max(covered_us, candidate.modified_us), index - 1, day_us)
