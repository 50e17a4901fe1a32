"""Which storage class lifecycle rules give an object or a noncurrent version, decided.

Objects only move to colder classes. Of several transitions that are due, the coldest wins. Ages count as for expiration.

Source: "Transitioning objects using Amazon S3 Lifecycle" of the S3 User Guide.

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from proxy.store.bucket_settings.lifecycle import DAY_US, Candidate, Rule, Transition, covers, end_of_age

TARGETS: Final = ("STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE")
"""The classes that a rule can name, from warm to cold. All others are warmer."""
ARCHIVES: Final = ("GLACIER", "DEEP_ARCHIVE")
MINIMUM_BYTES: Final = 128 * 1024
"""Smaller objects stay, unless the rule's filter names a size."""


class Noncurrent(NamedTuple):
    """What makes a version noncurrent."""

    covered_us: int
    """When the next newer version was written."""
    newer: int
    """How many noncurrent versions are newer."""


class DueTransition(NamedTuple):
    """The class that an object is to have, and by which rule."""

    storage_class: str
    rule: Rule


def coldness(storage_class: str) -> int:
    """A colder storage class has a higher number."""
    return TARGETS.index(storage_class) + 1 if storage_class in TARGETS else 0


def due_transition(
    rules: Iterable[Rule],
    candidate: Candidate,
    storage_class: str,
    noncurrent: Noncurrent | None,
    until_us: int,
    day_us: int = DAY_US,
) -> DueTransition | None:
    """The transition that was due by `until_us` for an object that has `storage_class` now."""
    due = [
        DueTransition(transition.storage_class, rule)
        for rule in rules
        if rule.moves_objects and covers(rule, candidate)
        for transition, at_us in _moments(rule, candidate, noncurrent, day_us)
        if at_us <= until_us
        and coldness(transition.storage_class) > coldness(storage_class)
        and _is_large_enough(rule, transition, candidate.size_bytes)
    ]
    return max(due, key=lambda one: coldness(one.storage_class), default=None)


def _moments(
    rule: Rule, candidate: Candidate, noncurrent: Noncurrent | None, day_us: int
) -> Iterator[tuple[Transition, int]]:
    if noncurrent is None:
        for one in rule.transitions:
            yield (
                one,
                end_of_age(candidate.modified_us, one.days, day_us) if one.date_s is None else one.date_s * 1_000_000,
            )
        return
    # A null version may have been written anew since it was listed as covered.
    since_us = max(noncurrent.covered_us, candidate.modified_us)
    for one in rule.noncurrent_transitions:
        if noncurrent.newer >= one.newer_versions:
            yield one, end_of_age(since_us, one.days, day_us)


def _is_large_enough(rule: Rule, transition: Transition, size_bytes: int) -> bool:
    if size_bytes >= MINIMUM_BYTES or rule.above_bytes is not None or rule.below_bytes is not None:
        return True
    return rule.archives_small_objects and transition.storage_class in ARCHIVES
