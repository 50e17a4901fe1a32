"""Static large objects: an object whose content is a list of other objects, ranges of them, and inline data.

The client uploads segments, then PUTs a JSON list of them with `?multipart-manifest=put`. Every segment is looked up, its
size and etag compared with what the list says, and all that is wrong is told at once. The object's etag is the MD5 of the
segments' etags (with `:RANGE;` behind one that is a range of its object).

The object model keeps that etag with the number of segments behind it, `…-3`, as S3 has the etags of multipart uploads:
S3's clients take an etag without it for the MD5 of the content, and call a good download corrupted. Swift's see it without.

This file is the format: the list parsed and checked, the etag, the list as GET gives it back. Messages and the list's exact
bytes are those of Swift's middleware (swift/common/middleware/slo.py). What asks the store is in segments.py.

Invariant: pure. A parsed entry is inline data, or names a container, an object and at most one range.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import filterfalse, islice
from typing import Any

from proxy.http.dates import SECOND_US
from proxy.http.ranges import ByteRange, parse_ranges
from proxy.store.model import MANIFEST_ETAG, ObjectInfo, Segment, SegmentDetails
from proxy.store.reads.dynamic_large import DLO
from proxy.swift.errors import SwiftError
from proxy.swift.settings import SwiftSettings
from proxy.swift.times import iso_time
from ringstead_common.text import BadJson, json_document

INLINE_PER_SEGMENT_MAX = 5
"""A manifest can have this many times as many inline segments as it can have others."""
_FIELDS = {"data": frozenset(("data",)), "path": frozenset(("path", "etag", "size_bytes", "range"))}
"""The keys of an entry, by the key that tells its kind."""
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"?|,')
"""A string or a comma of JSON. They are counted first: decoding 8 MiB of empty lists would stall the proxy for seconds."""
_TOKENS_PER_SEGMENT_MAX = 32
"""A valid entry has up to twelve, and inline data three."""
_BASE64 = re.compile(r"=*+[A-Za-z0-9+/]*+=*+")
_RANGE_LENGTH_MAX = 2000
_TOO_SMALL = "too small; each segment must be at least 1 byte."


@dataclass(frozen=True, slots=True)
class ManifestEntry:
    """One segment as the client lists it."""

    path: str
    """As given, for messages."""
    container: bytes
    name: bytes
    etag: str | None
    size_bytes: int | None
    byte_range: str | None
    data: bytes = b""
    """Inline data. The other fields are then empty."""


def parse_manifest(data: bytes, settings: SwiftSettings, own: tuple[bytes, bytes] | None = None) -> list[ManifestEntry]:
    """The entries of a manifest, whose `own` container and name none may have.

    Raises SwiftError: 400 with a line for each entry that is wrong, 413 for too many.
    """
    listed = _decoded(data, settings.slo_segment_count_max)
    entries: list[ManifestEntry] = []
    problems: list[str] = []
    for index, row in enumerate(listed):
        try:
            entries.append(_parse_entry(row, own, last=index == len(listed) - 1))
        except ValueError as error:
            problems.append(f"Index {index}: {error}")
    if listed and all(map(_is_inline, listed)):
        problems.append("Inline data segments require at least one object-backed segment.")
    if problems:
        raise SwiftError(400, "".join(problem + "\n" for problem in problems))
    return entries


def _decoded(data: bytes, count_max: int) -> list[Any]:
    """Decode a manifest's JSON into its entries, within the limits. Raises SwiftError 400, 413."""
    too_many = SwiftError(413, f"Number of object-backed segments must be <= {count_max}")
    inline_max = INLINE_PER_SEGMENT_MAX * count_max
    try:
        text = data.decode(json.detect_encoding(data), "surrogatepass")
        if next(islice(_TOKEN.finditer(text), _TOKENS_PER_SEGMENT_MAX * count_max, None), None):
            raise SwiftError(413, f"{too_many.message}, and of inline segments <= {inline_max}")
        listed: Any = json_document(text)
    except BadJson as error:
        raise SwiftError(400, f"Manifest must be valid JSON.\n{error}\n") from None
    except UnicodeDecodeError:
        raise SwiftError(400, "Manifest must be valid JSON.\n") from None
    if not isinstance(listed, list):
        raise SwiftError(400, "Manifest must be a list.\n")
    if any(True for _ in islice(filterfalse(_is_inline, listed), count_max, None)):
        raise too_many
    if sum(map(_is_inline, listed)) > inline_max:
        raise SwiftError(413, f"Number of inline segments must be <= {inline_max}")
    return listed


def _is_inline(row: Any) -> bool:
    return isinstance(row, dict) and "data" in row


def _parse_entry(row: Any, own: tuple[bytes, bytes] | None, *, last: bool) -> ManifestEntry:
    """Parse one entry of a manifest. Only the `last` segment may be empty. Raises ValueError with what is wrong."""
    if not isinstance(row, dict):
        raise ValueError("not a JSON object")
    kind = next((key for key in _FIELDS if key in row), None)
    if kind is None:
        raise ValueError("expected keys to include one of 'data' or 'path'")
    if unknown := sorted(row.keys() - _FIELDS[kind]):
        raise ValueError(f"extraneous keys {', '.join(map(json.dumps, unknown))}")
    if kind == "data":
        return ManifestEntry("", b"", b"", None, None, None, _parse_data(row["data"]))
    path, etag = row["path"], row.get("etag")
    if not isinstance(path, str):
        raise ValueError('"path" must be a string')
    if etag is not None and not isinstance(etag, str):
        raise ValueError('"etag" must be a string or null (if provided)')
    container, name = _parse_path(path)
    size_bytes = _parse_size(row.get("size_bytes"))
    if size_bytes is not None and size_bytes < 1 and not last:
        raise ValueError(_TOO_SMALL)
    if (container, name) == own:
        raise ValueError("manifest must not include itself as a segment")
    return ManifestEntry(path, container, name, etag and etag.strip('"'), size_bytes, _parse_range(row, size_bytes))


def _parse_data(value: Any) -> bytes:
    try:
        if not isinstance(value, str) or not _BASE64.fullmatch(value):
            raise ValueError
        data = base64.b64decode(value)
    except ValueError:
        raise ValueError("data must be valid base64") from None
    if not data:
        raise ValueError(_TOO_SMALL)
    return data


def _parse_path(path: str) -> tuple[bytes, bytes]:
    if "/" not in path.strip("/"):
        raise ValueError("path does not refer to an object. Path must be of the form /container/object.")
    try:
        container, _, name = path.lstrip("/").encode().partition(b"/")
    except UnicodeEncodeError:
        raise ValueError("path is not Unicode") from None
    return container, name


def _parse_size(value: Any) -> int | None:
    """Whatever Python's `int` takes is a size in Swift."""
    try:
        return None if value is None else int(value)
    except (TypeError, ValueError, OverflowError):
        raise ValueError("invalid size_bytes") from None


def _parse_range(row: dict[str, Any], size_bytes: int | None) -> str | None:
    if not row.get("range"):
        return None
    text = str(row["range"]).replace(" ", "")
    ranges = _ranges(text, size_bytes or 0) if text.isascii() and len(text) <= _RANGE_LENGTH_MAX else None
    if ranges is None:
        raise ValueError("invalid range")
    if "," in text:
        raise ValueError("multiple ranges (only one allowed)")
    if size_bytes is not None and not ranges:
        raise ValueError("unsatisfiable range")
    return text


def _ranges(text: str, size_bytes: int) -> list[ByteRange] | None:
    return parse_ranges(b"bytes=" + text.encode(), size_bytes)


def segment_problems(entry: ManifestEntry, info: ObjectInfo, *, last: bool) -> list[str]:
    """All that is wrong with the object that an entry names."""
    checks = {
        "Unsatisfiable Range": entry.byte_range is not None and not _ranges(entry.byte_range, info.size_bytes),
        _TOO_SMALL.capitalize(): not info.size_bytes and not last,
        "Size Mismatch": entry.size_bytes not in (None, info.size_bytes),
        "Etag Mismatch": entry.etag not in (None, info.etag, shown_etag(info)),
    }
    return [problem for problem, found in checks.items() if found]


def checked_segment(
    entry: ManifestEntry, account: str, info: ObjectInfo, *, last: bool = False, modified_us: int | None = None
) -> Segment | str:
    """The segment that an entry means, given the object that it names; or the first thing that is wrong with it.

    `modified_us` is what the object's Last-Modified says.
    """
    if problems := segment_problems(entry, info, last=last):
        return problems[0]
    modified_s = (info.modified_us if modified_us is None else modified_us) // SECOND_US
    media_type = info.content_type.partition(";")[0].encode("utf-8", "surrogateescape").decode("latin-1")
    details = SegmentDetails(info.size_bytes, media_type, modified_s, is_static(info))
    ranges = _ranges(entry.byte_range, info.size_bytes) if entry.byte_range else None
    start, stop = ranges[0] if ranges else (0, info.size_bytes)
    whole = stop - start == info.size_bytes
    return Segment(account, entry.container, entry.name, stop - start, info.etag, start, whole, details)


def inline_segment(data: bytes) -> Segment:
    return Segment("", b"", b"", len(data), _md5(data), data=data)


def manifest_etag(segments: Sequence[Segment]) -> str:
    """The etag of the object that the segments make."""
    etags = hashlib.md5(usedforsecurity=False)
    for segment in segments:
        etag = _plain(segment.etag)
        etags.update((etag if segment.whole else f"{etag}:{_range(segment)};").encode())
    return etags.hexdigest()


def stored_etag(etag: str, segments: Sequence[Segment]) -> str:
    """The etag as the object model has it, which for S3's clients must tell that it is no MD5 of the content."""
    return f"{etag}-{len(segments)}"


def shown_etag(info: ObjectInfo) -> str:
    """An object's etag as Swift has it: without the number of parts."""
    return info.etag if info.manifest is None else _plain(info.etag)


def shown(info: ObjectInfo) -> ObjectInfo:
    """The object as conditions are to see it."""
    return info if info.manifest is None else replace(info, etag=_plain(info.etag))


def is_static(info: ObjectInfo) -> bool:
    """Whether Swift's clients see a static large object. An S3 multipart upload is one."""
    return info.manifest is not None and DLO not in info.metadata


def _plain(etag: str) -> str:
    return etag.partition("-")[0]


def manifest_document(info: ObjectInfo, *, raw: bool) -> tuple[bytes, bytes]:
    """The list of an object's segments as JSON, and that document's etag; `raw` gives the form that PUT takes.

    The parts of an S3 multipart upload have no names that a client could use: the list of such an object is empty.
    """
    assert info.manifest is not None
    document = _document(() if info.manifest.owned else info.manifest.segments, info.modified_us, raw=raw)
    return document, _md5(document).encode()


def manifest_md5(info: ObjectInfo) -> str:
    """X-Manifest-Etag of a static large object: the etag of its list of segments."""
    return info.metadata.get(MANIFEST_ETAG) or manifest_document(info, raw=False)[1].decode()


def document_md5(segments: Sequence[Segment]) -> str:
    """What `manifest_md5` will be for a new manifest of these segments."""
    return _md5(_document(segments, 0, raw=False))


def _document(segments: Sequence[Segment], modified_us: int, *, raw: bool) -> bytes:
    return json.dumps([_row(segment, modified_us, raw=raw) for segment in segments], sort_keys=raw).encode()


def _row(segment: Segment, modified_us: int, *, raw: bool) -> dict[str, Any]:
    """A manifest of release 0.2 knows no details: it shows its own time, `modified_us`, and the size of a range."""
    if segment.data:
        return {"data": base64.b64encode(segment.data).decode()}
    path = f"/{segment.container.decode('utf-8', 'replace')}/{segment.name.decode('utf-8', 'replace')}"
    details = segment.details
    size_bytes = details.object_bytes if details else segment.size_bytes
    row: dict[str, Any]
    if raw:
        row = {"path": path, "etag": _plain(segment.etag)}
        if details or segment.whole:
            row["size_bytes"] = size_bytes
    else:
        row = {
            "name": path,
            "bytes": size_bytes,
            "hash": _plain(segment.etag),
            "content_type": details.content_type if details else "application/octet-stream",
            "last_modified": iso_time(details.modified_s * SECOND_US if details else modified_us),
        }
    if not segment.whole:
        row["range"] = _range(segment)
    if details and details.static_large and not raw:
        row["sub_slo"] = True
    return row


def _range(segment: Segment) -> str:
    return f"{segment.start}-{segment.start + segment.size_bytes - 1}"


def _md5(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()
