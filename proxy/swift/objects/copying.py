"""COPY, and PUT with X-Copy-From: one object's bytes under another name, without passing through the client.

    COPY /v1/AUTH_science/c/o          Destination: other/name [Destination-Account: AUTH_art]
    PUT /v1/AUTH_art/other/name        X-Copy-From: c/o [X-Copy-From-Account: AUTH_science]

A copy is a GET whose answer becomes the body of a PUT (see subrequests), as in Swift (swift/common/middleware/copy.py). So
ranges, conditions, `part-number`, `version-id` and `symlink=get` mean for the source what they mean for any GET. A large
object is copied as the one object that its segments make, up to the size of one upload. With `?multipart-manifest=get` its
manifest is uploaded again instead, and its paths then mean the target's account.

The copy has the source's metadata, changed by what the request says (`X-Fresh-Metadata: true`: only what the request says).

Invariants: bytes and metadata are of one version of the source; the caller may read the one and write the other; of S3's
metadata a copy takes over tags and checksums, and never an ACL, an owner or a lock.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from proxy.access.facts import copy_as_headers
from proxy.access.side_permissions import authorize_source_tags
from proxy.http.message import HeaderList, Response, ResponseStream
from proxy.store.model import ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.streams import BytesStream, StreamBody
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError, error_response
from proxy.swift.listings import JSON, TEXT
from proxy.swift.metadata import META, STANDARD, add_object_headers, check_limits, object_metadata, truthy
from proxy.swift.objects.reading import DEGRADED
from proxy.swift.paths import ObjectNameTooLong, parse_account, parse_object_path, quote_name
from proxy.swift.subrequests import derived_call
from proxy.swift.summaries import late_error, says_yes, status_line, summary_document, summary_format, with_heartbeat

_TAGS = "sys:tagging"
_CHECKSUM = "checksum:"
_OF_THE_COPY = frozenset(
    (b"destination", b"destination-account", b"x-copy-from", b"x-copy-from-account", b"transfer-encoding", b"expect")
)
"""Headers that neither subrequest gets."""
_OF_THE_SOURCE = frozenset((b"if-match", b"if-unmodified-since", b"if-modified-since", b"range"))
"""Headers that the PUT does not get."""
_TAKEN_OVER = (b"x-delete-at", b"x-symlink-target", b"x-symlink-target-account", b"x-symlink-target-etag")
"""Headers of the GET's answer that the PUT checks anew."""


class _Source(NamedTuple):
    """The answer to the GET."""

    name: ObjectName
    response: Response
    headers: Mapping[bytes, bytes]
    """By their names in lower case."""
    info: ObjectInfo | None
    as_manifest: bool
    get: Call


async def copy_object(service: Service, call: Call) -> Response:
    """COPY: 201, 202 for a heartbeat; what the GET or the PUT answers; 412, 413."""
    destination = call.headers.get(b"destination")
    if not destination:
        raise SwiftError(412, "Destination header required")
    account = source_account = call.account
    if b"destination-account" in call.headers:
        account = _account(call.headers[b"destination-account"])
    container, name = _path(service, destination, "Destination")
    if b"destination-account" not in call.headers and call.headers.get(b"x-copy-from-account"):
        source_account = _account(call.headers[b"x-copy-from-account"])
    source = ObjectName(source_account, call.container, call.name)
    return await _copy(service, call, source, ObjectName(account, container, name))


async def put_copy(service: Service, call: Call) -> Response:
    """PUT with X-Copy-From: as COPY; 400."""
    if call.request.body.length:
        raise SwiftError(400, "Copy requests require a zero byte body")
    account = call.account
    if call.headers.get(b"x-copy-from-account"):
        account = _account(call.headers[b"x-copy-from-account"])
    container, name = _path(service, call.headers[b"x-copy-from"], "X-Copy-From")
    target = ObjectName(call.account, call.container, call.name)
    return await _copy(service, call, ObjectName(account, container, name), target)


def _path(service: Service, value: bytes, header: str) -> tuple[bytes, bytes]:
    """A name that is too long is not found, unless the copy is to get it. Raises SwiftError 400, 404, 412."""
    try:
        return parse_object_path(value, service.settings, header)
    except SwiftError as error:
        is_new_name = header == "Destination" and isinstance(error, ObjectNameTooLong)
        if error.status == 400 and not is_new_name:
            raise SwiftError(404) from None
        raise


def _account(value: bytes) -> str:
    if not value:
        raise SwiftError(412, "Account name cannot be empty")
    return parse_account(value)


async def _copy(service: Service, call: Call, name: ObjectName, target: ObjectName) -> Response:
    source = await _get(service, call, name, as_manifest=call.parameters.get("multipart-manifest") == "get")
    if source.response.status >= 300:
        return source.response
    body = source.response.body
    stream: ResponseStream = BytesStream(body) if isinstance(body, (bytes, memoryview)) else body
    try:
        put = _put_call(service, call, source, target, stream)
        if _TAGS in (put.inherited or ()):
            read = source.get.linked or name
            await authorize_source_tags(service.store, source.get.who, read, source.get.version_of(read))
    except BaseException:
        await stream.aclose()
        raise
    told = _copied_from(source, put)
    work = partial(_put, service, put, stream, told)
    if not says_yes(call, "heartbeat"):
        return await work()
    media_type = summary_format(call, (TEXT, JSON)) or TEXT

    async def summarize() -> Response:
        return Response(200, body=_document(media_type, await work(), told))

    def failure(error: Exception) -> bytes:
        return _document(media_type, error_response(late_error(call, error)), told)

    return await with_heartbeat(service, media_type, summarize, failure, separator=b"")


async def _get(service: Service, call: Call, name: ObjectName, *, as_manifest: bool) -> _Source:
    """Open the source. Raises as a GET."""
    headers = {header: value for header, value in call.headers.items() if header not in _OF_THE_COPY}
    if call.request.method == "PUT" and headers.get(b"if-none-match") == b"*":
        del headers[b"if-none-match"]  # it is about the target
    parameters = {key: value for key, value in call.parameters.items() if key != "multipart-manifest"}
    if as_manifest:
        parameters |= {"multipart-manifest": "get", "format": "raw"}
    get = derived_call(call, "GET", name, headers | {b"x-newest": b"true"}, parameters)
    response = await service.perform(service, get)
    info = get.found
    if as_manifest and info is not None and info.manifest is not None and info.manifest.owned:
        return await _get(service, call, name, as_manifest=False)  # the parts of an S3 upload can't be shared
    return _Source(
        name, response, {header.lower(): value for header, value in response.headers}, info, as_manifest, get
    )


def _put_call(service: Service, call: Call, source: _Source, target: ObjectName, stream: ResponseStream) -> Call:
    """The PUT that stores the source's bytes. Raises SwiftError 400, 413."""
    length = source.response.length
    if length is None or length > service.settings.file_size_bytes_max:
        raise SwiftError(413, "the copy would be larger than one object may be; copy its manifest")
    fresh = truthy(call.headers.get(b"x-fresh-metadata"))
    headers = {} if fresh else {header: source.headers[header] for header in _TAKEN_OVER if header in source.headers}
    headers |= {header: value for header, value in call.headers.items() if header not in _OF_THE_COPY | _OF_THE_SOURCE}
    headers[b"content-length"] = b"%d" % length
    headers[b"content-type"] = call.headers.get(b"content-type") or source.headers[b"content-type"]
    static, dynamic = b"x-static-large-object" in source.headers, b"x-object-manifest" in source.headers
    if source.as_manifest and dynamic:
        headers[b"x-object-manifest"] = source.headers[b"x-object-manifest"]
    same_bytes = source.response.status == 200 and not static and (source.as_manifest or not dynamic)
    if same_bytes:
        headers.pop(b"etag", None)  # Swift checks the copy against the source's ETag instead
    is_manifest = (source.as_manifest and static) or call.parameters.get("multipart-manifest") == "put"
    parameters = {"multipart-manifest": "put"} if is_manifest else {}
    put = derived_call(call, "PUT", target, headers, parameters, StreamBody(stream, length))
    if source.info is not None and not fresh:
        put.inherited = _inherited(service, call, source.info, same_bytes=same_bytes and not is_manifest)
    put.implied = copy_as_headers(source.name, put.inherited or {}, replaces=fresh)
    return put


def _inherited(service: Service, call: Call, info: ObjectInfo, *, same_bytes: bool) -> dict[str, str]:
    """The source's metadata that the request does not replace. Raises SwiftError 400 if both together are too much."""
    inherited = {
        item: value
        for item, value in info.metadata.items()
        if (
            item.startswith(META)
            and b"x-object-meta-" + item[len(META) :].encode("utf-8", "replace") not in call.headers
        )
        or (item in STANDARD and item.encode() not in call.headers)
        or item == _TAGS
        or (same_bytes and item.startswith(_CHECKSUM))
    }
    if any(header.startswith(b"x-object-meta-") for header in call.headers):
        # Only then: what an S3 client wrote may be beyond Swift's limits already, and can still be copied.
        check_limits(inherited | object_metadata(call.headers, service.settings, service.clock()), service.settings)
    return inherited


def _copied_from(source: _Source, put: Call) -> HeaderList:
    """What the answer says of the source, and of the copy's metadata."""
    name = source.name
    told: HeaderList = [
        (b"X-Copied-From-Account", quote_name(name.account.encode()).encode()),
        (b"X-Copied-From", quote_name(name.container + b"/" + name.name).encode()),
    ]
    for own, of_source in ((b"Last-Modified", b"last-modified"), (b"Version-Id", b"x-object-version-id")):
        if of_source in source.headers:
            told.append((b"X-Copied-From-" + own, source.headers[of_source]))
    add_object_headers(told, {item: value for item, value in (put.inherited or {}).items() if item.startswith(META)})
    told += [
        (header.title(), value)
        for header, value in put.headers.items()
        if header.startswith(b"x-object-meta-") or header == b"x-delete-at"
    ]
    if DEGRADED in source.response.headers:  # what was copied may be older than what its name has
        told.append(DEGRADED)
    return told


async def _put(service: Service, put: Call, stream: ResponseStream, told: HeaderList) -> Response:
    try:
        response = await service.perform(service, put)
    finally:
        await stream.aclose()
    if response.status < 300:
        response.headers += [header for header in told if header not in response.headers]
    return response


def _document(media_type: str, response: Response, told: HeaderList) -> bytes:
    """The summary behind a heartbeat: the PUT's status, body and headers."""
    assert isinstance(response.body, bytes)
    status = status_line(response.status)
    fields = {"Response Status": status, "Response Body": response.body.decode("utf-8", "replace")}
    fields |= {header.decode("latin-1"): value.decode("latin-1") for header, value in (*told, *response.headers)}
    fields["Content-Length"] = str(len(response.body))
    errors = [] if response.status < 300 else [(quote_name(fields["X-Copied-From"].encode()), status)]
    return summary_document(media_type, fields, errors, "copy")
