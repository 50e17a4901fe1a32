"""What GET and HEAD of a large object have beyond those of a plain one: rights on segments, and `?part-number=`.

Problem: Swift fetches each segment by a request of its own, and the status of a refusal depends on the kind of object.

Idea: all rights are asked for before the first byte (`proxy.access.manifests`), and a refusal gets Swift's status. For a
static large object that is 409, and only where its bytes are asked for. A dynamic one is a listing: it is 401 or 403
without the right to list its segments, and 404 without their container.

Invariant: no byte of a segment is sent to a caller who may not read that segment.
"""

from __future__ import annotations

from proxy.access.authorization import Action, Refused, authorize
from proxy.access.manifests import TooDeep, check_parts
from proxy.http.message import HeaderList
from proxy.http.ranges import ByteRange, parse_ranges
from proxy.store.model import ObjectInfo
from proxy.store.reads.dynamic_large import DLO, DLO_INCLUSIVE, parse_dlo
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError
from proxy.swift.objects.static_large import is_static

_OF_THE_CONTENT = frozenset((b"Content-Type", b"Content-Encoding"))


async def check_segments(service: Service, call: Call, account: str, info: ObjectInfo, *, for_bytes: bool) -> None:
    """Whether the caller may read what a large object is made of. Raises Refused, NoSuchContainer, SwiftError 409."""
    static = is_static(info)
    if static and not for_bytes:
        return
    try:
        await check_parts(service.store, call.who, account, info)
    except TooDeep as error:
        raise SwiftError(409, str(error)) from None
    except Refused as error:
        if static:
            raise SwiftError(409, "You may not read one of this object's segments") from error
        raise
    if not static and DLO_INCLUSIVE in info.metadata and (place := parse_dlo(info.metadata[DLO])):
        await _check_listing(service, call, account, *place)


async def _check_listing(service: Service, call: Call, account: str, container: bytes, prefix: bytes) -> None:
    """Swift's ACLs must allow the listing too. Signed URLs, policies and restricted keys speak of the segments alone."""
    store, who = service.store, call.who
    settings = await authorize(store, who, Action.GET_OBJECT, account, container, prefix)
    if not (who.signed or settings.policy or (who.user is not None and who.user.is_restricted)):
        await authorize(store, who, Action.LIST_BUCKET, account, container, prefix=prefix)


def part_number(call: Call, info: ObjectInfo) -> int:
    """The segment that `?part-number=` names, counted from 1; 0 for none. Raises SwiftError 400.

    As in Swift (`get_valid_part_num` in swift/common/request_helpers.py) only static large objects have such parts; for
    others the parameter is ignored.
    """
    if "part-number" not in call.parameters or not is_static(info):
        return 0
    try:
        number = int(call.parameter("part-number").decode())
    except ValueError:
        number = 0
    if number < 1:
        raise SwiftError(400, "Part number must be an integer greater than 0")
    if parse_ranges(call.headers.get(b"range", b""), 0) is not None:
        raise SwiftError(400, "Range requests are not supported with part number queries")
    return number


def part_range(number: int, info: ObjectInfo, headers: HeaderList) -> ByteRange:
    """The bytes of a part. The object's `headers` get the number of parts. Raises SwiftError 416."""
    assert info.manifest is not None
    segments = info.manifest.segments
    headers.append((b"X-Parts-Count", b"%d" % len(segments)))
    if number > len(segments) or not segments[number - 1].size_bytes:
        told = [header for header in headers if header[0] not in _OF_THE_CONTENT]
        told.append((b"Content-Range", b"bytes */%d" % info.size_bytes))
        raise SwiftError(416, "The requested part number is not satisfiable", told)
    start = sum(segment.size_bytes for segment in segments[: number - 1])
    return ByteRange(start, start + segments[number - 1].size_bytes)
