"""Preconditions: If-Match and its relatives, for reads, for writes and for the source of a copy.

What the headers mean is HTTP's (see `proxy.http.conditions`); the store evaluates them (for writes only the devices can,
atomically). S3's own are the headers of a copy's source, and that writes take only some of the conditions.

Invariant: a header that cannot be read as what it must be never makes a write unconditional: it is refused or matches
nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from proxy.http.conditions import preconditions
from proxy.http.dates import parse_http_date_us
from proxy.s3.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.request.imports import IMPORT, imported_timestamp
from proxy.s3.request.replicas import REPLICA_HEADER, ReplicaWrite
from proxy.store.model import NO_CONDITIONS, Conditions

_ETAGS_MAX = 64
_SIZE, _TIME = b"x-amz-if-match-size", b"x-amz-if-match-last-modified-time"
READ_CONDITION_HEADERS = frozenset((b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since"))
_OF_WRITES = frozenset((b"if-match", b"if-none-match", b"if-unmodified-since", IMPORT, REPLICA_HEADER, _SIZE, _TIME))
_NEVER = ("",)
"""An etag list that no object matches."""


def read_conditions(headers: Mapping[bytes, bytes]) -> Conditions:
    """The conditions of a GET or HEAD."""
    if READ_CONDITION_HEADERS.isdisjoint(headers):
        return NO_CONDITIONS
    return _conditions(
        headers.get(b"if-match"),
        headers.get(b"if-none-match"),
        headers.get(b"if-modified-since"),
        headers.get(b"if-unmodified-since"),
    )


def copy_source_conditions(headers: Mapping[bytes, bytes]) -> Conditions:
    """The conditions on the source of CopyObject and UploadPartCopy."""
    return _conditions(
        headers.get(b"x-amz-copy-source-if-match"),
        headers.get(b"x-amz-copy-source-if-none-match"),
        headers.get(b"x-amz-copy-source-if-modified-since"),
        headers.get(b"x-amz-copy-source-if-unmodified-since"),
    )


def write_conditions(headers: Mapping[bytes, bytes]) -> Conditions:
    """The conditions of a PUT, a DELETE or of CompleteMultipartUpload.

    If-Modified-Since is none of them: it concerns reads alone (RFC 9110 section 13.1.3).
    """
    if _OF_WRITES.isdisjoint(headers):
        return NO_CONDITIONS
    match = headers.get(b"if-match")
    none_match = headers.get(b"if-none-match")
    unmodified = headers.get(b"if-unmodified-since")
    if match is not None and none_match is not None:
        raise not_implemented("If-None-Match", "If-Match and If-None-Match together are not implemented.")
    conditions = _conditions(match, none_match, None, unmodified)
    if match is None and unmodified is not None and conditions.if_unmodified_since_us is None:
        raise invalid_argument("If-Unmodified-Since", unmodified.decode("latin-1"), "No date in If-Unmodified-Since.")
    if conditions.if_none_match == _NEVER:
        raise invalid_argument(
            "If-None-Match", (none_match or b"").decode("latin-1"), "No entity tag in If-None-Match."
        )
    conditions = with_size_and_time(conditions, headers.get(_SIZE), headers.get(_TIME))
    if REPLICA_HEADER in headers:
        return ReplicaWrite.parse(headers[REPLICA_HEADER]).added_to(conditions)
    return replace(conditions, imported=imported_timestamp(headers[IMPORT])) if IMPORT in headers else conditions


def with_size_and_time(conditions: Conditions, size: bytes | None, time: bytes | None) -> Conditions:
    """Adds the conditions that AWS offers for deletions in directory buckets. Raises InvalidArgument."""
    if size is not None:
        if not size.isdigit() or len(size) > 19:
            raise invalid_argument("Size", size[:64].decode("latin-1"), "The size must be a number of bytes.")
        conditions = replace(conditions, if_size_bytes=int(size))
    if time is not None:
        if (time_us := parse_http_date_us(time)) is None:
            raise invalid_argument("LastModifiedTime", time[:64].decode("latin-1"), "The time must be an HTTP date.")
        conditions = replace(conditions, if_modified_at_us=time_us)
    return conditions


delete_conditions = write_conditions
"""The former name for those of a DELETE."""


def _conditions(
    match: bytes | None, none_match: bytes | None, modified: bytes | None, unmodified: bytes | None
) -> Conditions:
    if match is None and none_match is None and modified is None and unmodified is None:
        return NO_CONDITIONS
    conditions = Conditions(*preconditions(match, none_match, modified, unmodified))
    if max(len(conditions.if_match), len(conditions.if_none_match)) > _ETAGS_MAX:
        raise S3Error("InvalidRequest", f"More than {_ETAGS_MAX} entity tags in one condition.")
    return conditions
