"""GET and HEAD of objects.

The hot path is a small object without conditions or range: one call of the store, ten headers, and the bytes. Special cases
are in branches that such a request does not take.

The special cases: an expired object is gone, though its bytes may still be there; a dynamic large object becomes the list
of its segments; a caller who is not the owner must be allowed to read the segments' containers too, or a writer of one
container could read all others through a manifest.

Invariants: conditions are decided on the etag and time that the client is shown; whatever is opened is closed, with the
answer's stream or before the answer.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from proxy.access.manifests import segment_links
from proxy.http.conditions import if_range_holds
from proxy.http.dates import http_date
from proxy.http.message import HeaderList, Response, ResponseStream
from proxy.http.ranges import ByteRange, MultipartRanges, parse_ranges
from proxy.store.model import (
    SYMLINK,
    NoSuchObject,
    NotModified,
    ObjectInfo,
    ObjectStream,
    Overwritten,
    PreconditionFailed,
)
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_read as check_conditions
from proxy.store.reads.dynamic_large import DLO
from proxy.store.reads.object_reads import OpenObject, ended
from proxy.store.streams import BytesStream, looked_up_again
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import add_object_headers, expired, header_value, truthy
from proxy.swift.objects.large_reading import check_segments, part_number, part_range
from proxy.swift.objects.preconditions import read_conditions
from proxy.swift.objects.static_large import is_static, manifest_document, manifest_md5, shown, shown_etag
from proxy.swift.objects.symlinks import follows, link_headers, located, raise_located, through_link
from proxy.swift.times import decimal_seconds

DEGRADED = (b"X-Ringstead-Consistency", b"degraded")
_ACCEPT_RANGES = (b"Accept-Ranges", b"bytes")
_STATIC_LARGE_OBJECT = (b"X-Static-Large-Object", b"True")
_MANIFEST_ETAG = b"X-Manifest-Etag"
_OF_THE_BODY = frozenset((b"Content-Type", b"Content-Encoding"))
"""An error about an object has its other headers. These would misdescribe the error's text."""


async def get_object(service: Service, call: Call) -> Response:
    """GET: 200, 206, 304; 400, 404, 412, 416."""
    read = _get_manifest if call.parameters.get("multipart-manifest") == "get" else _get_object
    try:
        response = await looked_up_again(partial(read, service, call))
    except Exception as error:
        _explain(call, error)
        raise
    return located(call, response) if call.location else response


async def _get_object(service: Service, call: Call, *, raw: bool = False) -> Response:
    """The object as it is now; `raw`: a dynamic large object's own bytes. Raises Overwritten."""
    target = ObjectName(call.account, call.container, call.name)
    opened = await open_readable(service, call, target, raw=raw)
    info = call.found = opened.info
    streaming = False
    try:
        if raw and DLO not in info.metadata:
            raise Overwritten("the object is being overwritten all the time; retry")
        headers = object_headers(info)
        number = 0 if info.manifest is None else part_number(call, info)
        if is_unchanged(call, shown(info), headers):
            return not_modified(info, headers)
        ranges = [part_range(number, info, headers)] if number else _ranges(call, info, headers)
        if ranges is not None:
            response = await _partial(call, opened, ranges, headers)
        elif opened.small is not None:
            response = Response(200, headers, opened.small)
        else:
            response = Response(200, headers, await opened.begin(0, info.size_bytes), info.size_bytes)
        if not isinstance(response.body, (bytes, memoryview)):
            response.body = _ClosingStream(response.body, opened)
            streaming = True
        return response
    finally:
        if not streaming:
            await opened.aclose()


async def head_object(service: Service, call: Call) -> Response:
    """HEAD: 200, 206 for a part, 304; 400, 404, 412, 416."""
    try:
        response = await _head_object(service, call)
    except Exception as error:
        _explain(call, error)
        raise
    return located(call, response) if call.location else response


def _explain(call: Call, error: Exception) -> None:
    """Raise the error that a failed read shows, if that is not `error` itself."""
    if isinstance(error, NoSuchObject) and "*" in read_conditions(call.headers).if_match:
        missing, error = error, SwiftError(412)
        raise_located(call, error)
        raise error from missing
    raise_located(call, error)


async def _head_object(service: Service, call: Call) -> Response:
    if call.parameters.get("multipart-manifest") == "get":
        response = await _get_manifest(service, call)
        response.body = b""
        return response
    info = call.found = await describe(service, call, ObjectName(call.account, call.container, call.name))
    headers = object_headers(info)
    number = 0 if info.manifest is None else part_number(call, info)
    if is_unchanged(call, shown(info), headers):
        return not_modified(info, headers)
    if info.manifest is not None and not is_static(info):
        _ranges(call, info, headers)  # as in Swift, a dynamic large object gives 416 to a HEAD too
    if number:
        part = part_range(number, info, headers)
        headers.append(_content_range(part, info.size_bytes))
        return Response(206, headers, b"", part.stop - part.start)
    return Response(200, headers, b"", info.size_bytes)


async def open_readable(service: Service, call: Call, name: ObjectName, *, raw: bool = False) -> OpenObject:
    """An object to be read; `raw`: a large object's own bytes, not its segments'.

    Raises NoSuchObject for one that has expired, and as `check_segments`.
    """
    newest = truthy(call.headers.get(b"x-newest"))
    opened = await service.store.open_object(*name, newest=newest, raw_manifest=raw, version=call.version_of(name))
    info = opened.info
    if info.metadata or info.manifest is not None:
        if SYMLINK in info.metadata and follows(call):
            await _check(service, call, name.account, replace(info, manifest=None))
            name, opened = await through_link(
                service, call, info, lambda target: service.store.open_object(*target, newest=newest, raw_manifest=raw)
            )
            info = opened.info
        if info.manifest is not None:
            opened.links = segment_links(service.store, call.who)
        try:
            await _check(service, call, name.account, info, for_bytes=True)
        except BaseException:
            await opened.aclose()
            raise
    return opened


async def describe(service: Service, call: Call, name: ObjectName, *, raw: bool = False) -> ObjectInfo:
    """What HEAD says of an object. Raises as `open_readable`."""
    newest = truthy(call.headers.get(b"x-newest"))
    info = await service.store.head_object(*name, newest=newest, raw_manifest=raw, version=call.version_of(name))
    if info.metadata or info.manifest is not None:
        if SYMLINK in info.metadata and follows(call):
            await _check(service, call, name.account, replace(info, manifest=None))
            name, info = await through_link(
                service, call, info, lambda target: service.store.head_object(*target, newest=newest, raw_manifest=raw)
            )
        await _check(service, call, name.account, info)
    return info


async def _check(service: Service, call: Call, account: str, info: ObjectInfo, *, for_bytes: bool = False) -> None:
    """Whether the object is still there, and the caller may read what it is made of."""
    if expired(info.metadata, service.expiry_time_s()):
        raise ended(info)
    if info.manifest is not None:
        await check_segments(service, call, account, info, for_bytes=for_bytes)


def object_headers(info: ObjectInfo) -> HeaderList:
    """What GET and HEAD say of an object."""
    modified_us = info.modified_us
    metadata = info.metadata
    large = info.manifest is not None
    etag = shown_etag(info).encode("latin-1", "replace")
    headers: HeaderList = [
        (b"Content-Type", header_value(info.content_type)),
        (b"Etag", b'"%b"' % etag if large else etag),
        (b"Last-Modified", http_date(modified_us)),
        (b"X-Timestamp", decimal_seconds(modified_us)),
        _ACCEPT_RANGES,
    ]
    if metadata:
        add_object_headers(headers, metadata)
        if SYMLINK in metadata:
            headers += link_headers(metadata)
    if large and DLO not in metadata:
        headers += (_STATIC_LARGE_OBJECT, (_MANIFEST_ETAG, manifest_md5(info).encode()))
    if info.consistency.degraded:
        headers.append(DEGRADED)
    return headers


def is_unchanged(call: Call, info: ObjectInfo, headers: HeaderList) -> bool:
    """Whether the answer is 304: the client has what `headers` describe. Raises SwiftError 412."""
    conditions = read_conditions(call.headers)
    if not conditions:
        return False
    try:
        check_conditions(conditions, info)
    except NotModified:
        return True
    except PreconditionFailed as error:
        raise SwiftError(412, str(error), validators(headers)) from error
    return False


def not_modified(info: ObjectInfo, headers: HeaderList | None = None) -> Response:
    """304. `headers`: the object's, if they are at hand."""
    return Response(304, headers or object_headers(info))


def validators(headers: HeaderList) -> HeaderList:
    """The headers of an object that an error about it also carries."""
    return [header for header in headers if header[0] not in _OF_THE_BODY]


def _ranges(call: Call, info: ObjectInfo, headers: HeaderList) -> list[ByteRange] | None:
    value = call.headers.get(b"range")
    if value is None or not if_range_holds(call.headers.get(b"if-range"), shown_etag(info), info.modified_us):
        return None
    if b"," in value and info.manifest is not None and not is_static(info):
        return None  # Swift gives a dynamic large object in one range or whole
    ranges = parse_ranges(value, info.size_bytes)
    if ranges == []:
        raise unsatisfiable(info, headers)
    if ranges is not None and info.size_bytes == 0:
        return None
    return ranges


def _content_range(part: ByteRange, size_bytes: int) -> tuple[bytes, bytes]:
    return b"Content-Range", b"bytes %d-%d/%d" % (part.start, part.stop - 1, size_bytes)


def unsatisfiable(info: ObjectInfo, headers: HeaderList | None = None) -> SwiftError:
    """416: the object has no such bytes. `headers`: the object's, if they are at hand."""
    content_range = (b"Content-Range", b"bytes */%d" % info.size_bytes)
    if info.manifest is not None and not is_static(info):
        return SwiftError(416, headers=(content_range, _ACCEPT_RANGES))
    return SwiftError(416, headers=(content_range, *validators(headers or object_headers(info))))


async def _partial(
    call: Call, opened: OpenObject | _Document, ranges: list[ByteRange], headers: HeaderList
) -> Response:
    """206: one range as it is, several as multipart/byteranges."""
    size_bytes = opened.info.size_bytes
    if len(ranges) == 1:
        start, stop = ranges[0]
        headers.append(_content_range(ranges[0], size_bytes))
        if opened.small is not None:
            return Response(206, headers, memoryview(opened.small)[start:stop])
        return Response(206, headers, await opened.begin(start, stop), stop - start)
    if opened.info.manifest is not None:  # a first segment that is gone is 409, not a cut connection
        await (await opened.begin(*ranges[0])).aclose()
    boundary = b"ringstead-%b" % call.request.transaction_id.encode("ascii", "replace")
    body = MultipartRanges(ranges, size_bytes, headers[0][1], boundary, opened.stream)
    headers[0] = (b"Content-Type", b"multipart/byteranges;boundary=" + boundary)
    return Response(206, headers, body, body.length)


async def _get_manifest(service: Service, call: Call) -> Response:
    """The manifest itself: a static one as JSON, a dynamic one's own bytes; any other object as it is."""
    name = ObjectName(call.account, call.container, call.name)
    info = await describe(service, call, name, raw=True)
    if "-" in info.etag:
        info = await describe(service, call, name)
    head = call.request.method == "HEAD"
    if not (head or is_static(info)):
        return await _get_object(service, call, raw=DLO in info.metadata and info.manifest is None)
    call.found = info
    headers = [header for header in object_headers(info) if header[0] != _MANIFEST_ETAG]
    document = b""
    if is_static(info):
        raw = call.parameters.get("format") == "raw"
        document, etag = manifest_document(info, raw=raw)
        if not raw:  # the raw form keeps the object's type, so that it can be uploaded again as it came
            headers[0] = (b"Content-Type", b"application/json; charset=utf-8")
        headers[1] = (b"Etag", etag)
        info = replace(info, etag=etag.decode(), size_bytes=len(document), manifest=None)
    if is_unchanged(call, info, headers):
        return not_modified(info, headers)
    if not head and (ranges := _ranges(call, info, headers)) is not None:
        return await _partial(call, _Document(info, document), ranges, headers)
    return Response(200, headers, document, info.size_bytes)


class _Document:
    """A manifest's JSON in the place of an open object."""

    def __init__(self, info: ObjectInfo, data: bytes) -> None:
        self.info = info
        self.small = data

    def stream(self, start: int, stop: int) -> BytesStream:
        """Bytes start up to, not including, stop."""
        return BytesStream(self.small[start:stop])

    async def begin(self, start: int, stop: int) -> BytesStream:
        return self.stream(start, stop)


class _ClosingStream:
    """A stream that lets go of its object when it is closed."""

    __slots__ = ("_opened", "_stream", "read")

    def __init__(self, stream: ObjectStream | ResponseStream, opened: OpenObject) -> None:
        self._stream = stream
        self._opened = opened
        self.read = stream.read

    async def aclose(self) -> None:
        try:
            await self._stream.aclose()
        finally:
            await self._opened.aclose()
