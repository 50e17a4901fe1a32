"""Lifecycle rules: which objects of a container end when, decided.

Problem: a rule says "what begins with logs/ goes after 30 days". Whoever answers a client (x-amz-expiration) and whoever
deletes must come to the same moment, and a listing's row, which has no tags, must be enough to pass over nearly all objects.

Idea: the rules are a tuple of frozen values in the container's settings, and `ending` is the one function that applies them.
It is given what is known of an object. Tags that are not known count as matching: what is due then may be due, and whoever
deletes looks at the object itself.

An age is counted from the last change of data or metadata, as Last-Modified shows it, and ends at the first midnight (UTC)
after it is complete. Tests shorten the day.

Where a container keeps versions, an object that ends gets a delete marker. A version that was covered by a newer one ends by
rules of its own, counted from that moment (`noncurrent_ending`); and so does a delete marker that covers nothing any more
(`marker_ending`).

Rules are kept in the container's metadata, which is bounded; they are compressed, since a thousand of them are mostly alike.

Source: "Lifecycle configuration elements" and "Expiring objects" of the S3 User Guide.

Invariants: pure; what can't be unpacked is no rule at all, and nothing ends by it.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from functools import lru_cache
from typing import Any, Final, NamedTuple

LIFECYCLE: Final = "sys:lifecycle"
"""Where a container's metadata has its rules."""
DAY_US: Final = 86_400_000_000
_VERSION: Final = 1
_PARSED_MAX: Final = 1_000
"""Containers whose rules are kept unpacked."""

_BEHIND: Final = b"\xff"
"""In no name, since names are UTF-8."""

Tags = frozenset[tuple[str, str]]


class Transition(NamedTuple):
    """The age at which objects or noncurrent versions get a storage class (lifecycle_transitions). Stored by position."""

    storage_class: str
    days: int = 0
    date_s: int | None = None
    """In place of `days`; not for noncurrent versions."""
    newer_versions: int = 0
    """So many of the newest noncurrent versions stay."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One rule. Its fields are what is stored: a new one needs a default, and none is renamed."""

    id: str
    enabled: bool = True
    scope: str = ""
    """Where the request says what the rule is about, so that GET shows the same: "Prefix" directly in the rule, or in its
    filter "Filter/Prefix", "Filter/And" and so on; "Filter" for an empty one."""
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    above_bytes: int | None = None
    """Only objects that are larger."""
    below_bytes: int | None = None
    """Only objects that are smaller."""
    days: int = 0
    """Objects end at this age; 0: not by age."""
    date_s: int | None = None
    """Objects end from this moment on, also later ones. Seconds since 1970."""
    abort_days: int = 0
    """Unfinished multipart uploads end so long after their beginning; 0: never."""
    expired_delete_marker: bool = False
    noncurrent_days: int = 0
    newer_noncurrent_versions: int = 0
    transitions: tuple[Transition, ...] = ()
    noncurrent_transitions: tuple[Transition, ...] = ()
    archives_small_objects: bool = False
    """S3's `varies_by_storage_class`. This field and the next two are stored only in data format 3, as transitions are:
    earlier releases ignore all rules of a bucket if one has a field that they do not know."""
    shows_empty_prefix: bool = False
    """The request had an empty Prefix inside And. It has no effect, and GET shows it again."""
    shows_kept_markers: bool = False
    """The request had ExpiredObjectDeleteMarker as false. It has no effect, and GET shows it again."""

    @property
    def moves_objects(self) -> bool:
        """Whether objects or noncurrent versions get another storage class by it."""
        return self.enabled and bool(self.transitions or self.noncurrent_transitions)

    @property
    def ends_objects(self) -> bool:
        """Whether objects end by it, as far as they are in its scope."""
        return self.enabled and (self.days > 0 or self.date_s is not None)

    @property
    def ends_versions(self) -> bool:
        """Whether noncurrent versions or delete markers end by it."""
        return self.ends_objects or (self.enabled and (self.noncurrent_days > 0 or self.expired_delete_marker))


Rules = tuple[Rule, ...]


class Candidate(NamedTuple):
    """What is known of an object."""

    name: bytes
    size_bytes: int
    modified_us: int
    tags: Tags | None = None
    """None: not known."""


class Ending(NamedTuple):
    """The time at which an object ends, and the rule that says so."""

    at_us: int
    rule: Rule


def ending(rules: Iterable[Rule], candidate: Candidate, day_us: int = DAY_US) -> Ending | None:
    """The first moment at which a rule ends the object; None: no rule does."""
    first: Ending | None = None
    for rule in rules:
        if not rule.ends_objects or not covers(rule, candidate):
            continue
        at_us = end_of_age(candidate.modified_us, rule.days, day_us) if rule.days else (rule.date_s or 0) * 1_000_000
        if first is None or at_us < first.at_us:
            first = Ending(at_us, rule)
    return first


def noncurrent_ending(
    rules: Iterable[Rule], candidate: Candidate, covered_us: int, newer: int, day_us: int = DAY_US
) -> Ending | None:
    """The end of a version that another one covered at `covered_us`; `newer` more were covered since then."""
    endings = [
        Ending(end_of_age(covered_us, rule.noncurrent_days, day_us), rule)
        for rule in rules
        if rule.enabled and rule.noncurrent_days and newer >= rule.newer_noncurrent_versions and covers(rule, candidate)
    ]
    return min(endings, key=lambda found: found.at_us, default=None)


def marker_ending(rules: Iterable[Rule], marker: Candidate, day_us: int = DAY_US) -> Ending | None:
    """The end of a delete marker that is the only version left: at once by a rule about those, or by its age."""
    rules = [rule for rule in rules if not rule.tags and rule.above_bytes is None and rule.below_bytes is None]
    for rule in rules:
        if rule.enabled and rule.expired_delete_marker and covers(rule, marker):
            return Ending(marker.modified_us, rule)
    return ending(rules, marker, day_us)


def upload_ending(rules: Iterable[Rule], key: bytes, initiated_us: int, day_us: int = DAY_US) -> Ending | None:
    """The end of a multipart upload that nobody finishes."""
    endings = [
        Ending(end_of_age(initiated_us, rule.abort_days, day_us), rule)
        for rule in rules
        if rule.enabled and rule.abort_days and key.startswith(rule.prefix.encode())
    ]
    return min(endings, key=lambda found: found.at_us, default=None)


def end_of_age(since_us: int, days: int, day_us: int) -> int:
    """The first midnight after so many days."""
    return ((since_us + days * day_us) // day_us + 1) * day_us


def covers(rule: Rule, candidate: Candidate) -> bool:
    """Whether the rule's filter matches."""
    name, size_bytes, _, tags = candidate
    return (
        (not rule.prefix or name.startswith(rule.prefix.encode()))
        and (rule.above_bytes is None or size_bytes > rule.above_bytes)
        and (rule.below_bytes is None or size_bytes < rule.below_bytes)
        and (tags is None or tags.issuperset(rule.tags))
    )


# ------------------------------------------------------------------------------------------------------ where to look


def prefixes_of(rules: Iterable[Rule], *, versions: bool = False) -> Sequence[bytes]:
    """What the names of all objects begin with that a rule can end: in order, and none begins with another.

    `versions`: those of which a noncurrent version or a delete marker can end.
    """
    return outermost(rule.prefix for rule in rules if (rule.ends_versions if versions else rule.ends_objects))


def outermost(prefixes: Iterable[str]) -> Sequence[bytes]:
    """The prefixes in order, without those that begin with another."""
    found: list[bytes] = []
    for prefix in sorted({prefix.encode() for prefix in prefixes}):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def next_prefix(prefixes: Sequence[bytes], marker: bytes) -> bytes | None:
    """The first of `prefixes_of` under which there may be names behind `marker`; None: there are no more.

    A marker is the last name that was looked at, or `behind` a prefix that was looked through.
    """
    inside = not marker.endswith(_BEHIND)
    return next((prefix for prefix in prefixes if prefix >= marker or (inside and marker.startswith(prefix))), None)


def behind(prefix: bytes) -> bytes:
    """The marker behind all names that begin with a prefix."""
    return prefix + _BEHIND


# ------------------------------------------------------------------------------------------------------------- storage


def pack(rules: Rules) -> str:
    """Rules as a container's metadata has them."""
    kept = [
        {each.name: value for each in fields(Rule) if (value := getattr(rule, each.name)) != each.default}
        for rule in rules
    ]
    text = json.dumps([_VERSION, kept], separators=(",", ":")).encode()
    return base64.b85encode(zlib.compress(text, 9)).decode()


@lru_cache(maxsize=_PARSED_MAX)
def unpack(packed: str) -> Rules:
    """The reverse; no rules where that is not possible."""
    try:
        version, kept = json.loads(zlib.decompress(base64.b85decode(packed)))
        return tuple(_rule(told) for told in kept) if version == _VERSION else ()
    except (ValueError, TypeError, zlib.error):
        return ()


def _rule(told: dict[str, Any]) -> Rule:
    tags = tuple((str(key), str(value)) for key, value in told.pop("tags", ()))
    for name in ("transitions", "noncurrent_transitions"):
        told[name] = tuple(Transition(*one) for one in told.get(name, ()))
    return Rule(**told, tags=tags)
