"""What a repository's bucket says about itself, and how long it keeps hidden versions.

Invariants:
- The description changes by compare-and-swap, so a stalled controller undoes nothing.
- A deletion stays, and only moves later. From then on the retention only grows.
- A longer retention does not make moments restorable that the shorter one has given up.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

import orjson

from proxy.store.bucket_settings.lifecycle import Rule, Rules
from proxy.store.exemptions import BEYOND_PROJECT_QUOTA, exempt
from proxy.store.listings.views import TIME_US_MAX
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    EncryptionRefused,
    NoSuchObject,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, read_all
from scheduler.managed_databases.guest_protocol import EXPORTS_PATH, REPOSITORY_PATH
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records.applications.databases import RepositoryDescription

DESCRIPTION: Final = b"description.json"
ARRIVED: Final = "arrived/"
"""Followed by a replica's bucket id: up to which time that replica has every version, in microseconds."""
PURGING: Final = "sys:repository-purging"
DAY_S: Final = 86_400
EXPORT_DAYS: Final = 3
_BYTES_MAX: Final = 1 << 18
_DAYS_MAX: Final = 36_500
_DEPTH_MAX: Final = 16
_SIZE_BYTES_MAX: Final = 1 << 62
_TIME_S_MAX: Final = 1e11
"""A later time can't be printed."""


class Described(NamedTuple):
    """A stored description with its ETag. Moments before `kept_since_s` may have lost versions under a shorter retention."""

    description: RepositoryDescription
    kept_since_s: float = 0.0
    etag: str = ""


def lifecycle_rules(retention_days: int, extra_days: int = 0) -> Rules:
    """Return the lifecycle rules of a repository's bucket. A replica keeps everything for `extra_days` longer.

    The day beyond the retention lets a restore of the earliest moment finish. Lifecycle rounds up to midnight.
    """
    kept_days, short_days = retention_days + 1 + extra_days, 1 + extra_days
    exports = f"{REPOSITORY_PATH}/{EXPORTS_PATH}/"
    return (
        Rule("retention", scope="Filter", noncurrent_days=kept_days, expired_delete_marker=True, abort_days=2),
        Rule("exports", True, "Filter/Prefix", exports, days=EXPORT_DAYS + extra_days, noncurrent_days=short_days),
        Rule("arrived", True, "Filter/Prefix", ARRIVED, noncurrent_days=short_days),
    )


def merged(stored: Described | None, wanted: RepositoryDescription, now_s: float) -> Described:
    """Return the description to store: `wanted`, but without undoing a deletion or a later, longer retention in `stored`.

    `wanted` may come from a database that went back in time.
    """
    if stored is None:
        return Described(wanted)
    old, kept_since_s = stored.description, stored.kept_since_s
    days = wanted.retention_days
    if old.deleted_s or wanted.retention_set_s < old.retention_set_s:
        days = max(days, old.retention_days)
    if days > old.retention_days:
        kept_since_s = max(kept_since_s, now_s - old.retention_days * DAY_S)
    latest = {name: max(getattr(old, name), getattr(wanted, name)) for name in ("deleted_s", "retention_set_s")}
    return Described(replace(wanted, retention_days=days, **latest), kept_since_s, stored.etag)


async def read_small(
    store: ObjectStore, name: ObjectName, bytes_max: int, version: str | None = None
) -> tuple[bytes, str]:
    """The content and ETag by a majority. Empty if the object is missing, too large, or under a key that we lack."""
    try:
        opened = await store.open_object(*name, version=version)
    except (NoSuchObject, EncryptionRefused):
        return b"", ""
    if opened.info.consistency.degraded:
        raise Unavailable("too few devices that should have this object answer; retry")
    if opened.info.size_bytes > bytes_max or opened.info.manifest is not None:
        return b"", ""
    return bytes(await read_all(await opened.begin(0, opened.info.size_bytes))), opened.info.etag


async def write_small(
    store: ObjectStore, name: ObjectName, data: bytes, conditions: Conditions = NO_CONDITIONS
) -> None:
    """Store a small object, regardless of the project's quota: one that is over it can still delete a database."""
    request = PutObjectRequest("application/json", conditions=conditions)
    await exempt(BEYOND_PROJECT_QUOTA, store.put_object)(*name, BytesBody(data), request)


def arrived_name(account: str, bucket: bytes, replica_id: str) -> ObjectName:
    """Return the name of the object that says up to which time the replica with this bucket id has every version."""
    return ObjectName(account, bucket, f"{ARRIVED}{replica_id}".encode())


async def read_arrived_us(store: ObjectStore, name: ObjectName) -> int:
    """Return the time in an `arrived/` object; 0 if it is missing or malformed."""
    text, _ = await read_small(store, name, 16)
    return min(int(text), TIME_US_MAX) if text.isdigit() else 0


async def read_description(store: ObjectStore, account: str, bucket: bytes) -> Described | None:
    """Return the bucket's description; None if it is missing, or not valid for this bucket. A replica's can be anything."""
    data, etag = await read_small(store, ObjectName(account, bucket, DESCRIPTION), _BYTES_MAX)
    try:
        stored = orjson.loads(data)
        _check_depth(stored, _DEPTH_MAX)
        one, kept_since_s = RepositoryDescription.of(stored["instance"]), float(stored["kept_since_s"])
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError):
        return None
    times_s = (kept_since_s, one.created_s, one.retention_set_s, one.deleted_s)
    are_holes_valid = all(0 <= each.first_s <= each.last_s <= _TIME_S_MAX for each in one.holes)
    has_times = are_holes_valid and all(abs(each) <= _TIME_S_MAX for each in times_s)
    has_numbers = 0 <= one.retention_days <= _DAYS_MAX and 0 <= one.size_bytes <= _SIZE_BYTES_MAX
    is_valid = has_times and has_numbers and bucket_of(one.instance_id) == bucket.decode()
    return Described(one, kept_since_s, etag) if is_valid else None


def _check_depth(value: object, depth_max: int) -> None:
    """Raise ValueError for JSON that is nested deeper. Storing or printing it would exhaust the stack."""
    if isinstance(value, dict | list):
        if not depth_max:
            raise ValueError("nested too deeply")
        for each in value.values() if isinstance(value, dict) else value:
            _check_depth(each, depth_max - 1)


async def write_description(store: ObjectStore, account: str, bucket: bytes, described: Described) -> None:
    """Store the description in place of the one that has `described.etag`. Raises Unavailable if that has changed."""
    data = orjson.dumps({"instance": dict(described.description), "kept_since_s": described.kept_since_s})
    conditions = Conditions(if_match=(described.etag,)) if described.etag else Conditions(if_none_match=("*",))
    try:
        await write_small(store, ObjectName(account, bucket, DESCRIPTION), data, conditions)
    except PreconditionFailed as error:
        raise Unavailable("the description was changed meanwhile; retry") from error
