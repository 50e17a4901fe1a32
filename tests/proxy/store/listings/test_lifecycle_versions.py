"""Which versions end by lifecycle rules: page by page the same as all at once."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.bucket_settings.lifecycle import DAY_US, Rule, end_of_age
from proxy.store.listings import lifecycle_versions
from proxy.store.listings.lifecycle_versions import DueVersion, complete_names, due_versions
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.model import MARKER_TYPE, ListedObject
from proxy.store.version_names import id_of

KEPT_MAX = 2
"""In this test, so that pages of three versions do."""
NAMES = st.lists(
    st.tuples(
        st.sampled_from([b"a", b"a/b", b"b", b"c"]),
        st.lists(st.tuples(st.integers(1, 9), st.booleans()), min_size=1, max_size=8, unique_by=lambda one: one[0]),
    ),
    unique_by=lambda one: one[0],
)
RULES = st.lists(
    st.builds(
        Rule,
        id=st.sampled_from("pq"),
        enabled=st.booleans(),
        prefix=st.sampled_from(["", "a", "a/"]),
        days=st.integers(0, 4),
        noncurrent_days=st.integers(0, 4),
        newer_noncurrent_versions=st.integers(0, KEPT_MAX),
        expired_delete_marker=st.booleans(),
    ),
    max_size=3,
)


def listed(name: bytes, versions: list[tuple[int, bool]]) -> list[ListedVersion]:
    """A name's versions, each by the day of its writing and whether it is a delete marker; the newest first."""
    lines = []
    for index, (day, marker) in enumerate(sorted(versions, reverse=True)):
        stamp = (day * DAY_US) << 12
        row = ListedObject(name, stamp, 0 if marker else 5, "", MARKER_TYPE if marker else "text/plain")
        lines.append(ListedVersion(name, id_of(stamp), index == 0, marker, row))
    return lines


def ended(rules: list[Rule], lines: list[ListedVersion], until_us: int) -> set[tuple[bytes, str]]:
    """A name's versions that have ended, each looked at with all the others."""
    found = set()
    for index, line in enumerate(lines):
        for rule in rules:
            if not rule.enabled or not line.name.startswith(rule.prefix.encode()):
                continue
            since = (line if index == 0 else lines[index - 1]).row.timestamp >> 12
            if index:
                over = index - 1 >= rule.newer_noncurrent_versions and rule.noncurrent_days
                over = over and end_of_age(since, rule.noncurrent_days, DAY_US) <= until_us
            else:
                over = line.delete_marker and len(lines) == 1
                aged = rule.days and end_of_age(since, rule.days, DAY_US) <= until_us
                over = over and ((rule.expired_delete_marker and since <= until_us) or aged)
            if over:
                found.add((line.name, line.version))
    return found


@pytest.mark.slow
@given(NAMES, RULES, st.integers(3, 6), st.integers(0, 14))
def test_pages_of_any_length_find_what_a_look_at_all_finds(
    names: list[tuple[bytes, list[tuple[int, bool]]]], rules: list[Rule], limit: int, today: int
) -> None:
    """Whether a name ends on its page, fills it, or goes over several."""
    lines = [line for name, versions in sorted(names) for line in listed(name, versions)]
    expected = set().union(*(ended(rules, listed(*name), today * DAY_US) for name in names))
    due: list[DueVersion] = []
    at, behind = 0, (b"", "")
    with patch.object(lifecycle_versions, "KEPT_MAX", KEPT_MAX):
        while at < len(lines):
            page, truncated = lines[at : at + limit], at + limit < len(lines)
            whole = complete_names(page, truncated=truncated)
            open_end = truncated and len(whole) == len(page)
            due += due_versions(rules, whole, behind, open_end=open_end, until_us=today * DAY_US)
            at += len(whole)
            behind = (whole[-1].name, whole[-1].version) if open_end else (b"", "")
    assert len(due) == len({(one.name, one.version) for one in due})
    assert {(one.name, one.version) for one in due} == expected
