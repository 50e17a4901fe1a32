"""Decides what one key needs at a target.

A Ringstead target takes each version under its own id, in any order. A plain S3 server lists versions in the order of their
arrival, and can't change their headers. So it gets them oldest first, and gets the newest again if an older one came late.

Invariants:
- Pure.
- A copy is deleted only if the rule says so, and a tombstone or an acknowledged deletion is known for that same write.
- Nothing is sent to a bucket that it came from, unless a repair has that bucket's permit.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from xxhash import xxh3_64_intdigest

from proxy.migration.history import SourceRow
from proxy.s3.request.replicas import TargetState
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.model import TAGGING, ObjectInfo
from proxy.store.replica_marks import data_provenance, description_of
from proxy.store.sites.ledger import Copy


@dataclass(slots=True)
class History:
    """One key at the source. Everything is by the timestamp in the version's id, or 0 for the null version."""

    versions: dict[int, ObjectInfo] = field(default_factory=dict)
    copies: dict[int, Copy] = field(default_factory=dict)
    deleted: dict[int, int] = field(default_factory=dict)
    """The latest write that is known to be deleted."""
    markers: set[int] = field(default_factory=set)
    """The writes that changes name as delete markers."""


@dataclass(frozen=True, slots=True)
class Item:
    """A version that a rule wants at the target."""

    version: int
    written: int
    info: ObjectInfo
    rule: Rule
    copy: Copy | None


@dataclass(slots=True)
class SyncPlan:
    forget: list[Copy] = field(default_factory=list)
    """Their versions are deleted, and they stay at the target."""
    delete: list[Copy] = field(default_factory=list)
    cover: list[Copy] = field(default_factory=list)
    """Objects that were deleted from a source without versions. They get a delete marker."""
    adopt: list[Item] = field(default_factory=list)
    """They came from the target."""
    send: list[Item] = field(default_factory=list)
    update: list[Item] = field(default_factory=list)


def wanted(link: Link, key: bytes, history: History) -> list[Item]:
    """The items that the target should have, oldest first."""
    items = []
    for version, info in history.versions.items():
        if (rule := link.rule_for(key, info)) is not None:
            written, copy = data_provenance(info).timestamp, history.copies.get(version)
            is_its_copy = copy is not None and copy.written == written and not copy.deleted
            items.append(Item(version, written, info, rule, copy if is_its_copy else None))
    return sorted(items, key=lambda item: item.written)


def plan(link: Link, key: bytes, history: History, target: TargetState, *, versioned: bool) -> SyncPlan:
    """`versioned`: the source keeps versions."""
    result, items = SyncPlan(), wanted(link, key, history)
    for copy in deleted_copies(history, target):
        _follow(result, copy, link.deletion_rule(key), items, target, versioned=versioned)
    for item in items:
        if item.copy is None:
            (result.adopt if came_from(target, item.info) else result.send).append(item)
        elif item.copy.refill_permit if target.id else item.copy.headers_digest != headers_digest(item.info):
            result.send.append(item)
        elif item.copy.in_doubt or item.copy.updated != item.info.meta_timestamp:
            result.update.append(item)
    if not target.id and items and _is_covered(items, result.send):
        result.send.append(items[-1])
        result.update = [item for item in result.update if item is not items[-1]]
    return result


def keep_shared_copies(steps: SyncPlan, history: History) -> None:
    """Delete nothing that is also the copy of a live version. At a plain server, several can have the id `null`."""
    needed = {one for version, copy in history.copies.items() if version in history.versions for one in copy.remote_ids}
    steps.forget += [copy for copy in steps.delete if not needed.isdisjoint(copy.remote_ids)]
    steps.delete = [copy for copy in steps.delete if needed.isdisjoint(copy.remote_ids)]


def came_from(target: TargetState, info: ObjectInfo) -> bool:
    """Whether a version has passed that bucket."""
    return target.id in data_provenance(info).path


def headers_digest(info: ObjectInfo) -> int:
    """A digest of what S3 can't change in a stored version."""
    items = sorted(pair for pair in description_of(info.metadata).items() if pair[0] != TAGGING)
    return xxh3_64_intdigest(ascii((info.content_type, items)).encode())


def already_there(send: Sequence[Item], unknown: Sequence[SourceRow]) -> list[SourceRow]:
    """The rows that match the first items to send: a lost answer or another tool has put them at the target.

    `unknown` are its newest versions that the ledger lacks, the oldest first. A match must reach up to the newest.
    """
    ours = [("", 0) if item.info.delete_marker else (item.info.etag, item.info.size_bytes) for item in send]
    theirs = [("", 0) if row.delete_marker else (row.etag, row.size_bytes) for row in unknown]
    for count in range(min(len(ours), len(theirs)), 0, -1):
        if ours[0] == theirs[-count] and ours[:count] == theirs[-count:]:
            return list(unknown[-count:])
    return []


def deleted_copies(history: History, target: TargetState) -> list[Copy]:
    """The copies whose versions are known to be deleted. Ringstead needs no row of the ledger to find a copy."""
    found = []
    for version in sorted((history.copies.keys() | history.deleted.keys()) - history.versions.keys()):
        copy, written = history.copies.get(version), history.deleted.get(version, 0)
        if target.id and (copy is None or written > copy.written):
            found.append(Copy(version, written, delete_marker=written in history.markers))
        elif copy is not None and (copy.deleted or written >= copy.written):
            found.append(copy)
    return found


def _follow(
    result: SyncPlan, copy: Copy, rule: Rule, items: list[Item], target: TargetState, *, versioned: bool
) -> None:
    older = [item for item in items if item.written <= copy.written]
    # Removing a marker brings an object back and destroys nothing. That is not so for a marker that covers nothing.
    undeletes = rule.delete_markers and copy.delete_marker and bool(older)
    if target.id and older and older[-1].written == copy.written:  # Swift has given the null version an id
        result.forget.append(copy)
    elif target.versioning and not versioned:
        (result.cover if rule.delete_markers or rule.deletions else result.forget).append(copy)
    else:
        (result.delete if rule.deletions or undeletes else result.forget).append(copy)


def _is_covered(items: list[Item], send: list[Item]) -> bool:
    """Whether the newest version would not be the current one at a plain S3 server."""
    if send:
        return send[-1] is not items[-1]
    sequences = [item.copy.sequence for item in items if item.copy is not None]
    return max(sequences) != sequences[-1]
