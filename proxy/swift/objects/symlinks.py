"""Symbolic links in the Swift API: their headers, making one, and reading through one.

    PUT  c/link      X-Symlink-Target: other/name [X-Symlink-Target-Account: AUTH_art] [X-Symlink-Target-Etag: …]
    GET  c/link      the target, with Content-Location; `?symlink=get` gives the link itself
    POST c/link      changes the link, and answers 307 with the target's path

A link with an ETag is static: its target must exist, be readable and have that ETag, when the link is made and whenever it
is read. What a link is in the store is in `proxy.store.reads.symlinks`; who may follow one, in `proxy.access.symlinks`.
Statuses and messages are those of Swift's middleware (swift/common/middleware/symlink.py).

Invariant: only `link_request` makes a link's metadata, also for a copy, so every stored link was checked for its own place.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import unquote_to_bytes

from proxy.access.symlinks import Found, follow_link, read_target
from proxy.http.message import HeaderList, Response
from proxy.store.data_format import has_format_3
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.model import (
    ACCOUNT_NAME_BYTES_MAX,
    MANIFEST_ETAG,
    SYMLINK,
    BrokenLink,
    Metadata,
    NameInvalid,
    NoSuchObject,
    ObjectInfo,
    PutObjectRequest,
)
from proxy.store.names import ObjectName
from proxy.store.reads.object_reads import ended
from proxy.store.reads.symlinks import Chain, Symlink, mismatch, slo_etag_of, symlink_of
from proxy.swift.call import Call, Service
from proxy.swift.errors import HTML, SwiftError, challenge, translated
from proxy.swift.metadata import expired, truthy
from proxy.swift.objects.static_large import manifest_md5
from proxy.swift.paths import check_lengths, quote_name

TARGET: Final = b"x-symlink-target"
_ACCOUNT: Final = b"x-symlink-target-account"
_ETAG: Final = b"x-symlink-target-etag"
_DYNAMIC_TYPE: Final = "application/symlink"


# --------------------------------------------------------------------------------------------------------------- reading


def follows(call: Call) -> bool:
    """Whether a request means a link's target, not the link. A new manifest's segments are always followed."""
    return call.parameters.get("symlink") != "get" or call.parameters.get("multipart-manifest") == "put"


async def through_link(
    service: Service, call: Call, link: ObjectInfo, look_up: Callable[[ObjectName], Awaitable[Found]]
) -> tuple[ObjectName, Found]:
    """`follow_link` for a request, whose `location` is then the last target. Raises SwiftError 409, 412."""
    chain = Chain()
    follow = partial(_follow, service, call, link, look_up, chain)
    # A read by version id opens that version although it has expired, and no other object.
    asked = service.settings.allow_open_expired and truthy(call.headers.get(b"x-open-expired"))
    try:
        return await (follow if call.version is None else exempt(OPEN_EXPIRED, follow, granted=asked))()
    except BrokenLink as error:
        if not error.path:
            chain.last = None
        raise SwiftError(409, str(error)) from error
    except NameInvalid as error:
        raise SwiftError(412, str(error)) from error
    finally:
        if chain.last is not None:
            call.location = chain.last.path.encode()


async def _follow(
    service: Service, call: Call, link: ObjectInfo, look_up: Callable[[ObjectName], Awaitable[Found]], chain: Chain
) -> tuple[ObjectName, Found]:
    """`follow_link` to a target that has not expired."""
    name, found = await follow_link(service.store, call.who, link, look_up, chain)
    call.linked = name
    info = found if isinstance(found, ObjectInfo) else found.info
    if expired(info.metadata, service.expiry_time_s()):
        raise ended(info)
    return name, found


def located(call: Call, response: Response) -> Response:
    """The answer to a read that has followed a link, with the target's path."""
    response.headers.append((b"Content-Location", call.location))
    return response


def raise_located(call: Call, error: Exception) -> None:
    """Raise the SwiftError for `error` with the target's path, if the read has followed a link."""
    if call.location and (known := translated(error)) is not None:
        headers = [*known.headers, (b"Content-Location", call.location)]
        if known.status == 401:
            headers.append(challenge(call.location))
        raise SwiftError(known.status, known.message, headers, known.close) from error


def link_headers(metadata: Metadata) -> HeaderList:
    """What `?symlink=get` says of a link; nothing for another object."""
    link = symlink_of(metadata)
    if link is None:
        return []
    headers: HeaderList = [(b"X-Symlink-Target", link.target.encode())]
    if link.names_account:
        headers.append((b"X-Symlink-Target-Account", link.account.encode()))
    if link.etag:
        headers += [
            (b"X-Symlink-Target-Etag", link.etag.encode()),
            (b"X-Symlink-Target-Bytes", b"%d" % link.size_bytes),
        ]
    return headers


# --------------------------------------------------------------------------------------------------------------- writing


def refuse_target(call: Call) -> None:
    """Raise SwiftError 400 for a POST that names a target."""
    if TARGET in call.headers:
        raise SwiftError(400, "A PUT request is required to set a symlink target")


def redirect(link: Symlink) -> Response:
    """307 for a POST that has changed a link: the client may have meant its target."""
    headers: HeaderList = [HTML, (b"Location", link.path.encode())]
    if link.etag:
        headers.append((b"X-Symlink-Target-Etag", link.etag.encode()))
    message = b"The requested POST was applied to a symlink. POST directly to the target to apply requested metadata."
    return Response(307, headers, message)


async def link_request(service: Service, call: Call, request: PutObjectRequest) -> PutObjectRequest:
    """The request of a PUT that names a target, as that of a link. Raises SwiftError 400, 409, 412; Refused."""
    headers, body = call.headers, call.request.body
    if body.length or (body.length is None and await body.read()):
        raise SwiftError(400, "Symlink requests require a zero byte body")
    link = parse_link(service, ObjectName(call.account, call.container, call.name), headers)
    if not has_format_3(service.store.cluster):
        raise SwiftError(400, "Symlinks can be made once all nodes are upgraded (see `ringstead upgrade finish`).")
    content_type = _DYNAMIC_TYPE
    if link.etag:
        target = await _static_target(service, call, link)
        link = link._replace(size_bytes=target.size_bytes, slo_etag=slo_etag_of(target))
        content_type = target.content_type
    if headers.get(b"content-type") or truthy(headers.get(b"x-detect-content-type")):
        content_type = request.content_type
    return replace(request, metadata={**request.metadata, SYMLINK: link.packed()}, content_type=content_type)


def parse_link(service: Service, name: ObjectName, headers: Mapping[bytes, bytes]) -> Symlink:
    """The link at `name` that headers describe, without the facts of its target. Raises SwiftError 400, 412."""
    target = unquote_to_bytes(headers[TARGET])
    container, _, object_name = target.partition(b"/")
    if not container or not object_name:
        raise SwiftError(412, "X-Symlink-Target header must be of the form <container name>/<object name>")
    own = name.account.encode()
    account = unquote_to_bytes(headers[_ACCOUNT]) if _ACCOUNT in headers else own
    if not account:
        raise SwiftError(412, "Account name cannot be empty")
    if b"/" in account:
        raise SwiftError(412, "Account name cannot contain slashes")
    if (account, container, object_name) == (own, name.container, name.name):
        raise SwiftError(400, "Symlink cannot target itself")
    etag = headers.get(_ETAG, b"").decode("latin-1")
    if len(etag) > 1 and etag[0] == etag[-1] == '"':
        etag = etag[1:-1]
    if any(character in etag for character in ';"\\'):
        raise SwiftError(400, "Bad X-Symlink-Target-Etag format")
    if len(account) > ACCOUNT_NAME_BYTES_MAX:
        raise SwiftError(400, f"Account name length of {len(account)} longer than {ACCOUNT_NAME_BYTES_MAX}")
    check_lengths(container, object_name, service.settings)
    return Symlink(quote_name(account), quote_name(target), _ACCOUNT in headers, etag)


async def _static_target(service: Service, call: Call, link: Symlink) -> ObjectInfo:
    """What a new static link stands for: the end of a chain of static links, with a dynamic large object's own size."""
    store, chain = service.store, Chain(link)

    async def look_up(name: ObjectName) -> ObjectInfo:
        return await store.head_object(*name, raw_manifest=True)

    try:
        name = link.object_name()
        info = await read_target(store, call.who, name, look_up)
        if (further := symlink_of(info.metadata)) is not None and further.etag:
            return (await follow_link(store, call.who, info, look_up, chain))[1]
        if (found := await etag_for_links(service, name, info)) != link.etag:
            raise mismatch(found, link)
    except NameInvalid:
        raise SwiftError(412) from None
    except (NoSuchObject, BrokenLink) as error:
        last = chain.last or link
        # Swift does not encode the first target's path. A line end can't stand in a header as it is.
        path = unquote_to_bytes(last.path) if last is link and "%0" not in last.path else last.path.encode()
        message = str(error) if isinstance(error, BrokenLink) else "X-Symlink-Target does not exist"
        raise SwiftError(409, message, [(b"Content-Location", path)]) from error
    return info


async def etag_for_links(service: Service, name: ObjectName, info: ObjectInfo) -> str:
    """An object's ETag; for a static large object that of `?multipart-manifest=get`."""
    if not slo_etag_of(info):
        return info.etag
    if MANIFEST_ETAG in info.metadata:
        return info.metadata[MANIFEST_ETAG]
    whole = await service.store.head_object(*name)
    return whole.etag if whole.manifest is None else manifest_md5(whole)
