"""Listings of an old S3 server, and the id that each of its versions gets here.

Problem: the import and any proxy may copy the same version, without knowing of each other. All must give it the same id,
and ids must sort as the versions did, although several may share one second.

Idea: the id is the version's time, moved forward by a microsecond where the order needs it, with 12 bits of a hash of the
old id. The XML is parsed here because botocore puts versions and delete markers into two lists, which loses their order.

Source: ListObjectsV2 and ListObjectVersions in botocore's service model (data/s3/2006-03-01).

Invariant: pure.
"""

from __future__ import annotations

import heapq
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import TYPE_CHECKING
from urllib.parse import unquote_plus

from proxy.s3.xml import MalformedDocument, child_text, children, local_name, parse
from proxy.store.version_names import NULL, id_of
from storage_node.timestamp import WRITER_COUNT, from_microseconds, microseconds

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element


@dataclass(frozen=True, slots=True)
class SourceRow:
    """An object, a version or a delete marker in a listing."""

    key: str
    version_id: str
    modified_us: int
    etag: str = ""
    size_bytes: int = 0
    delete_marker: bool = False
    latest: bool = False
    timestamp: int = 0
    """What names it here; set by `stamped`."""

    @property
    def identity(self) -> str:
        """What tells it from the key's other versions, past and future: the null version can be overwritten."""
        return self.version_id if self.version_id != NULL else f"{NULL} {self.modified_us} {self.etag}"

    @property
    def new_id(self) -> str:
        """The id that the version has in this cluster."""
        return id_of(self.timestamp)


@dataclass(frozen=True, slots=True)
class SourcePage:
    """One answer to ListObjectsV2 or ListObjectVersions."""

    rows: Sequence[SourceRow]
    prefixes: Sequence[str]
    next_query: Mapping[str, str]
    """The parameters that ask for the next page; empty behind the last one."""


def parse_page(document: bytes, *, versions: bool) -> SourcePage:
    """Parse a page of the old server's listing. Raises MalformedDocument."""
    root = parse(document, "ListVersionsResult" if versions else "ListBucketResult")
    decode = unquote_plus if child_text(root, "EncodingType") == "url" else str
    try:
        rows = [
            _row(node, decode(_text(node, "Key")))
            for node in root
            if local_name(node) in ("Contents", "Version", "DeleteMarker")
        ]
    except ValueError as error:
        raise MalformedDocument(str(error)) from error
    rows.sort(key=lambda row: row.key)  # stable: a server may list a page's delete markers apart
    prefixes = [decode(_text(node, "Prefix")) for node in children(root, "CommonPrefixes")]
    if _text(root, "IsTruncated") != "true":
        return SourcePage(rows, prefixes, {})
    position = {
        "continuation-token": _text(root, "NextContinuationToken"),
        "key-marker": decode(_text(root, "NextKeyMarker")),
        "version-id-marker": _text(root, "NextVersionIdMarker"),
    }
    if not any(position.values()):
        raise MalformedDocument("a truncated listing has no continuation marker")
    return SourcePage(rows, prefixes, {name: value for name, value in position.items() if value})


def stamped(rows: Sequence[SourceRow], known: Mapping[str, int] | None = None) -> list[SourceRow]:
    """All versions of one key, in the order of their listing, with their timestamps here; the newest first.

    `known`: timestamps that were given before, by identity. They stay, even if a neighbour was deleted since.
    """
    kinds = ([pair for pair in enumerate(rows) if pair[1].delete_marker is kind] for kind in (False, True))
    ordered = list(heapq.merge(*kinds, key=lambda pair: (not pair[1].latest, -pair[1].modified_us, pair[0])))
    result, last_us = [], 0
    for _, row in reversed(ordered):
        timestamp = (known or {}).get(row.identity) or from_microseconds(
            max(row.modified_us, last_us + 1), zlib.crc32(row.identity.encode()) % WRITER_COUNT
        )
        last_us = max(last_us, microseconds(timestamp))
        result.append(replace(row, timestamp=timestamp))
    return result[::-1]


def _row(node: Element, key: str) -> SourceRow:
    return SourceRow(
        key,
        _text(node, "VersionId") or NULL,
        round(datetime.fromisoformat(_text(node, "LastModified")).timestamp() * 1000) * 1000,
        _text(node, "ETag").strip('"'),
        int(_text(node, "Size") or 0),
        delete_marker=local_name(node) == "DeleteMarker",
        latest=_text(node, "IsLatest") == "true",
    )


def _text(node: Element, name: str) -> str:
    return child_text(node, name) or ""
