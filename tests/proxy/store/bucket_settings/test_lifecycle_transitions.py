"""Which transition is due, and how rules with transitions are stored."""

from __future__ import annotations

import base64
import zlib

import pytest

from proxy.store.bucket_settings.lifecycle import DAY_US, Candidate, Rule, Transition, pack, unpack
from proxy.store.bucket_settings.lifecycle_transitions import MINIMUM_BYTES, Noncurrent, due_transition

STEPS = Rule("steps", transitions=(Transition("GLACIER", 90), Transition("STANDARD_IA", 30)))
OLD = Rule("old", noncurrent_transitions=(Transition("GLACIER", 2, newer_versions=1),))
DATED = Rule("dated", transitions=(Transition("GLACIER", date_s=5 * 86_400),))
COLD = (Transition("GLACIER", 0),)


def class_on(day, *rules, size_bytes=MINIMUM_BYTES, has="", noncurrent=None):
    """For an object that was written in the first hour of day 0."""
    due = due_transition(rules, Candidate(b"a", size_bytes, DAY_US // 24), has, noncurrent, day * DAY_US)
    return due and due.storage_class


def test_the_coldest_class_that_is_due_wins_and_nothing_moves_back():
    assert [class_on(day, STEPS) for day in (30, 31, 90, 91)] == [None, "STANDARD_IA", "STANDARD_IA", "GLACIER"]
    assert [class_on(day, STEPS, DATED) for day in (4, 5, 31)] == [None, "GLACIER", "GLACIER"]
    assert [class_on(91, STEPS, has=has) for has in ("STANDARD_IA", "GLACIER", "DEEP_ARCHIVE")] == [
        "GLACIER",
        None,
        None,
    ]


def test_noncurrent_versions_count_from_when_they_were_covered():
    assert class_on(99, OLD) is None
    assert class_on(99, STEPS, OLD, noncurrent=Noncurrent(10 * DAY_US, newer=0)) is None
    assert [class_on(day, OLD, noncurrent=Noncurrent(10 * DAY_US, newer=1)) for day in (12, 13)] == [None, "GLACIER"]


@pytest.mark.parametrize(
    ("rule", "moves"),
    [
        (Rule("", transitions=COLD), False),
        (Rule("", transitions=COLD, above_bytes=1), True),
        (Rule("", transitions=COLD, archives_small_objects=True), True),
        (Rule("", transitions=(Transition("GLACIER_IR", 0),), archives_small_objects=True), False),
    ],
)
def test_small_objects_move_only_where_a_rule_asks_for_it(rule, moves):
    assert bool(class_on(1, rule, size_bytes=MINIMUM_BYTES - 1)) is moves


def test_only_rules_with_transitions_store_their_fields():
    """Release 0.2 ignores the rules of a bucket if it does not know a field."""
    assert unpack(pack((STEPS, OLD, DATED))) == (STEPS, OLD, DATED)
    assert zlib.decompress(base64.b85decode(pack((Rule("r", days=1),)))) == b'[1,[{"id":"r","days":1}]]'
