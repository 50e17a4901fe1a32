"""PUT of static large objects: the part of static_large.py that asks the store.

Each segment is looked up by a HEAD of its own (see subrequests), several at a time; whatever is wrong with any of them is in
the one answer. So the caller must be allowed to read each segment, else a manifest would tell of objects behind an ACL.

With `?heartbeat=on` the answer is 202 as soon as the list is parsed, and the outcome is in its body (see summaries).

Invariants: a manifest's paths mean the account that holds it; inline data is stored only in data format 3, and never in a
container that encrypts: a manifest is plaintext, so that describing and repairing it need no key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from proxy.concurrency import for_each
from proxy.http.dates import parse_http_date_us
from proxy.http.message import Response
from proxy.store.data_format import has_format_3
from proxy.store.model import MANIFEST_ETAG, Manifest, NoSuchObject, ObjectInfo, PutObjectRequest, Segment
from proxy.store.reads.dynamic_large import DLO, DLO_INCLUSIVE
from proxy.swift.call import Call, Service, read_whole
from proxy.swift.errors import SwiftError, error_response, translated
from proxy.swift.listings import TEXT
from proxy.swift.metadata import object_metadata
from proxy.swift.objects.bulk import Tally, summary
from proxy.swift.objects.manifest_deletion import delete_manifest
from proxy.swift.objects.static_large import (
    ManifestEntry,
    checked_segment,
    document_md5,
    inline_segment,
    manifest_etag,
    parse_manifest,
    segment_problems,
    stored_etag,
)
from proxy.swift.objects.writing import conditions_of, content_type_of, created, unmatched
from proxy.swift.paths import check_utf8, quote_name
from proxy.swift.subrequests import derived_call
from proxy.swift.summaries import (
    Errors,
    late_error,
    says_yes,
    status_line,
    summary_document,
    summary_format,
    with_heartbeat,
)

__all__ = ["delete_manifest", "put_manifest"]

_LATE_MESSAGES = {
    400: "Bad Request\nThe server could not comply with the request since it is either malformed or otherwise incorrect.",
    422: "Unprocessable Entity\nUnable to process the contained instructions",
}
"""`Response Body` behind a heartbeat, in Swift's words."""


class _Found(NamedTuple):
    """What a HEAD has said of a segment."""

    info: ObjectInfo
    modified_us: int | None


class _BadSegments(Exception):
    """The client's list names objects that are not as it says."""

    def __init__(self, errors: list[tuple[str, str]]) -> None:
        super().__init__(errors)
        self.errors = errors


async def put_manifest(service: Service, call: Call) -> Response:
    """PUT ?multipart-manifest=put: 201, 202 for a heartbeat; 400 with the segments that are wrong, 411, 413, 422."""
    data = await _read_manifest(call, service.settings.slo_manifest_bytes_max)
    entries = parse_manifest(data, service.settings, (call.container, call.name))
    if call.headers.get(b"etag", b"").strip(b'"') == hashlib.md5(data, usedforsecurity=False).hexdigest().encode():
        del call.headers[b"etag"]  # a client that sends every body's MD5 promises nothing about the segments
    if any(entry.data for entry in entries):
        await _check_inline(service, call)
    if says_yes(call, "heartbeat"):
        work = partial(_store_and_summarize, service, call, entries)
        return await with_heartbeat(service, summary_format(call) or TEXT, work, partial(_failure, call))
    try:
        return await _store(service, call, entries)
    except _BadSegments as bad:
        return summary(call, Tally(errors=bad.errors), status_line(400), upload=True)


async def _read_manifest(call: Call, bytes_max: int) -> bytes:
    """Read a manifest from the request's body. Raises SwiftError 411, 413."""
    if call.request.body.length == 0 and b"content-length" not in call.headers:
        raise SwiftError(411)
    try:
        return await read_whole(call.request.body, bytes_max)
    except SwiftError:
        raise SwiftError(413, f"Manifest File > {bytes_max} bytes") from None


async def _check_inline(service: Service, call: Call) -> None:
    """Raise SwiftError 400 where inline data can't be stored."""
    if not has_format_3(service.store.cluster):
        raise SwiftError(400, "Inline data can be stored once all nodes are upgraded (see `ringstead upgrade finish`).")
    if call.settings.encryption is not None or await service.store.keys.cluster_default.is_on():
        raise SwiftError(
            400, "This container encrypts its objects, and inline data would not be; upload it as a segment."
        )


async def _store(service: Service, call: Call, entries: Sequence[ManifestEntry]) -> Response:
    """Check the segments and store the manifest: 201. Raises _BadSegments, and as a PUT."""
    segments = _segments(call.account, entries, await _look_up(service, call, entries))
    etag = manifest_etag(segments)
    promised = call.headers.get(b"etag", b"").decode("latin-1")
    if promised not in ("", '""', etag, f'"{etag}"'):
        raise SwiftError(422)
    if b"x-symlink-target" in call.headers:
        raise SwiftError(400, "Symlink requests require a zero byte body")
    metadata = {**(call.inherited or {}), **object_metadata(call.headers, service.settings, service.clock())}
    for item in (DLO, DLO_INCLUSIVE):
        metadata.pop(item, None)
    if has_format_3(service.store.cluster):
        metadata[MANIFEST_ETAG] = document_md5(segments)
    conditions = await conditions_of(service, call)
    request = PutObjectRequest(content_type_of(call), metadata, conditions)
    size_bytes = sum(segment.size_bytes for segment in segments)
    manifest = Manifest(tuple(segments), owned=False)
    try:
        info = await service.store.put_manifest(
            call.account, call.container, call.name, manifest, stored_etag(etag, segments), size_bytes, request
        )
    except NoSuchObject as error:
        raise unmatched(conditions) from error
    return created(info)


async def _look_up(service: Service, call: Call, entries: Sequence[ManifestEntry]) -> dict[str, _Found | int]:
    """Each path's object, or the status that a HEAD is refused with."""
    found: dict[str, _Found | int] = {}

    async def look_up(entry: ManifestEntry) -> None:
        try:
            found[entry.path] = await _head(service, call, entry)
        except Exception as error:
            known = translated(error)
            if known is None or known.status >= 500:  # no fault of the list: the client is to retry
                raise
            found[entry.path] = known.status

    distinct = {entry.path: entry for entry in entries if not entry.data}
    await for_each(distinct.values(), look_up, service.settings.slo_concurrency)
    return found


async def _head(service: Service, call: Call, entry: ManifestEntry) -> _Found | int:
    settings = service.settings
    check_utf8(entry.container + entry.name)
    if len(entry.container) > settings.container_name_bytes_max or len(entry.name) > settings.object_name_bytes_max:
        return 404
    head = derived_call(call, "HEAD", (call.account, entry.container, entry.name))
    response = await service.perform(service, head)
    if head.found is None:
        return response.status
    return _Found(head.found, parse_http_date_us(dict(response.headers)[b"Last-Modified"]))


def _segments(account: str, entries: Sequence[ManifestEntry], found: dict[str, _Found | int]) -> list[Segment]:
    """The segments that the entries mean. Raises _BadSegments with the problems of one path together."""
    segments: list[Segment] = []
    problems: dict[str, list[str]] = {entry.path: [] for entry in entries}
    for index, entry in enumerate(entries):
        last = index == len(entries) - 1
        if entry.data:
            segments.append(inline_segment(entry.data))
        elif isinstance(head := found[entry.path], int):
            problems[entry.path].append(status_line(head))
        elif isinstance(
            segment := checked_segment(entry, account, head.info, last=last, modified_us=head.modified_us), str
        ):
            problems[entry.path] += segment_problems(entry, head.info, last=last)
        else:
            segments.append(segment)
    if errors := [(quote_name(path.encode()), problem) for path, listed in problems.items() for problem in listed]:
        raise _BadSegments(errors)
    return segments


async def _store_and_summarize(service: Service, call: Call, entries: Sequence[ManifestEntry]) -> Response:
    headers = dict((await _store(service, call, entries)).headers)
    shown = {"Etag": headers[b"Etag"].decode(), "Last Modified": headers[b"Last-Modified"].decode()}
    return Response(200, body=_document(call, 201, "", (), shown))


def _failure(call: Call, error: Exception) -> bytes:
    """The summary of an upload that has failed behind its heartbeat."""
    if isinstance(error, _BadSegments):
        return _document(call, 400, _LATE_MESSAGES[400], error.errors, {})
    known = late_error(call, error)
    page = error_response(known).body
    assert isinstance(page, bytes)
    return _document(call, known.status, known.message or _LATE_MESSAGES.get(known.status) or page.decode(), (), {})


def _document(call: Call, status: int, message: str, errors: Errors, more: dict[str, str]) -> bytes:
    fields = {"Response Status": status_line(status), **more, "Response Body": message}
    return summary_document(summary_format(call), fields, errors, "upload")
