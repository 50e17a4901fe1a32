"""Signed URLs: one object for anybody who has the address, for a time.

    /v1/AUTH_science/c/o?temp_url_sig=…&temp_url_expires=1700000000[&temp_url_prefix=…][&filename=…][&inline]

The signature is an HMAC over method, expiry and path (or `prefix:` and the path's beginning; with `ip=RANGE` before all)
under a key that the account or the container has in its metadata, `Temp-URL-Key` or `Temp-URL-Key-2`, so that keys can be
changed one after the other. A URL signed for GET, PUT or POST is good for HEAD too.

Invariants: signatures are compared in constant time; a signed URL gives the rights of the account's owner on this one
object and no more; a PUT by one may not make a manifest, which could name any object of the account. A large object is
read whole with the account's key; with a container's key only if all its segments are in that container, or public.

The rules are those of Swift's tempurl middleware (swift/common/middleware/tempurl.py), whose defaults hide an object's
metadata too, but for names that begin with `Public-`.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from urllib.parse import quote, unquote_to_bytes

from proxy.http.dates import http_date
from proxy.http.message import HeaderList, Request, parse_query
from proxy.store.accounts import DELETED
from proxy.store.model import NoSuchContainer
from proxy.store.settings import signing_keys
from proxy.swift.call import Service
from proxy.swift.errors import SwiftError
from proxy.swift.paths import Target
from proxy.swift.settings import SIGNATURE_DIGESTS, TEMPURL_HIDDEN, TEMPURL_METHODS, TEMPURL_SHOWN

_SIGNED_ELSEWHERE = {"HEAD": ("HEAD", "GET", "PUT", "POST")}
_DIGEST_OF_LENGTH = {20: "sha1", 32: "sha256", 64: "sha512"}
_OF_MANY_OBJECTS = ("multipart-manifest", "bulk-delete")
_FORBIDDEN_ON_PUT = (b"x-object-manifest", b"x-copy-from", b"x-symlink-target")
_HIDDEN_HEADERS = TEMPURL_HIDDEN.removesuffix("*").encode()
_SHOWN_HEADERS = TEMPURL_SHOWN.removesuffix("*").encode()
_NOT_IN_QUOTES = re.compile(r'["\\\x00-\x1f\x7f-\uffff]')


def is_signed(query: bytes) -> bool:
    """Whether a query asks to be judged by its signature."""
    return b"temp_url_sig=" in query or b"temp_url_expires=" in query


async def check_signature(service: Service, request: Request, target: Target) -> bool:
    """Whether a signed URL is good for its container only: False where the account's key has signed it.

    Raises SwiftError 401 where it is not good for this request, 400.
    """
    parameters = parse_query(request.query)
    method = request.method
    expires_s = _expiry(parameters.get("temp_url_expires", ""))
    signature = _signature(parameters.get("temp_url_sig", ""))
    path = request.path if b"%" not in request.path else unquote_to_bytes(request.path)
    valid = (
        target.name != b""
        and method in TEMPURL_METHODS
        and expires_s is not None
        and expires_s > service.clock()
        and signature is not None
        and _address_fits(parameters, request.client)
    )
    if not valid or signature is None or expires_s is None:
        raise SwiftError(401, "Temp URL invalid")
    signed_path = path
    if "temp_url_prefix" in parameters:
        prefix = parameters["temp_url_prefix"].encode("utf-8", "surrogateescape")
        if not target.name.startswith(prefix):
            raise SwiftError(401, "Temp URL invalid")
        signed_path = b"prefix:" + path[: len(path) - len(target.name)] + prefix
    digest, expected = signature
    beginning = b"ip=%b\n" % parameters["temp_url_ip_range"].encode() if "temp_url_ip_range" in parameters else b""
    texts = [
        b"%b%b\n%d\n%b" % (beginning, name.encode(), expires_s, signed_path)
        for name in _SIGNED_ELSEWHERE.get(method, (method,))
    ]

    def signed_with(keys: Sequence[bytes]) -> bool:
        return any(hmac.compare_digest(hmac.digest(key, text, digest), expected) for key in keys for text in texts)

    by_account = signed_with(await _account_keys(service, target))
    if not by_account and not await _signed_by_container(service, target, signed_with):
        raise SwiftError(401, "Temp URL invalid")
    if method in ("PUT", "POST"):
        for header in _FORBIDDEN_ON_PUT:
            if header in request.headers:
                raise SwiftError(400, f"The header {header.decode()} is not allowed in a signed request")
    for name in _OF_MANY_OBJECTS:
        if name in parameters:
            raise SwiftError(400, f"A signed URL is good for one object: {name} is not allowed")
    return not by_account


def hide_metadata(headers: HeaderList) -> None:
    """Remove what only those who have an account's token see of an object."""
    headers[:] = [header for header in headers if not _hidden(header[0].lower())]


def _hidden(name: bytes) -> bool:
    return name.startswith(_HIDDEN_HEADERS) and not name.startswith(_SHOWN_HEADERS)


def decorate(headers: HeaderList, parameters: Mapping[str, str], target: Target) -> None:
    """What a browser does with the object: save it under a name, unless `inline` says otherwise."""
    expires_s = _expiry(parameters.get("temp_url_expires", ""))
    if expires_s is not None:
        headers[:] = [header for header in headers if header[0] != b"Expires"]
        headers.append((b"Expires", http_date(expires_s * 1_000_000)))
    said = any(header[0] == b"Content-Disposition" for header in headers)
    if said and "filename" not in parameters and "inline" not in parameters:
        return
    headers[:] = [header for header in headers if header[0] != b"Content-Disposition"]
    filename = parameters.get("filename") or target.name.rstrip(b"/").rpartition(b"/")[2].decode("utf-8", "replace")
    kind = "inline" if "inline" in parameters else "attachment"
    disposition = kind
    if kind == "attachment" or parameters.get("filename"):
        plain = _NOT_IN_QUOTES.sub("_", filename)
        encoded = quote(filename.encode("utf-8", "surrogateescape"), safe="")
        disposition = f"{kind}; filename=\"{plain}\"; filename*=UTF-8''{encoded}"
    headers.append((b"Content-Disposition", disposition.encode("latin-1", "replace")))


async def _account_keys(service: Service, target: Target) -> Sequence[bytes]:
    """The keys of the account, read from a majority. A missing or deleted account has none. Raises Unavailable."""
    metadata = await service.store.account_metadata(target.account)
    return () if metadata is None or DELETED in metadata else signing_keys(metadata)


async def _signed_by_container(
    service: Service, target: Target, signed_with: Callable[[Sequence[bytes]], bool]
) -> bool:
    """Whether a key of the container has signed it. Keys in the cache that have not may be old: they are read again."""
    known = service.store.cached_settings(target.account, target.container)
    if known is not None and signed_with(known.temp_url_keys):
        return True
    try:
        return signed_with((await service.store.settings(target.account, target.container)).temp_url_keys)
    except NoSuchContainer:
        return False


def _expiry(text: str) -> int | None:
    """Seconds since 1970, given as such or as ISO 8601 in UTC."""
    if text.isascii() and text.isdigit() and len(text) < 12:
        return int(text)
    for form in ("%Y-%m-%dT%H:%M:%SZ", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%d"):
        try:
            return int(datetime.strptime(text, form).replace(tzinfo=UTC).timestamp())
        except ValueError:
            continue
    return None


def _signature(text: str) -> tuple[str, bytes] | None:
    """Digest and value of a signature: hexadecimal, or `sha512:` and base64."""
    name, colon, encoded = text.partition(":")
    try:
        if colon:
            padded = encoded.replace("-", "+").replace("_", "/") + "=" * (-len(encoded) % 4)
            value = base64.b64decode(padded, validate=True)
        else:
            value = bytes.fromhex(text)
    except (ValueError, binascii.Error):
        return None
    digest = _DIGEST_OF_LENGTH.get(len(value))
    if digest is None or digest not in SIGNATURE_DIGESTS or (colon and name != digest):
        return None
    return digest, value


def _address_fits(parameters: Mapping[str, str], client: str) -> bool:
    if "temp_url_ip_range" not in parameters:
        return True
    try:
        host = client.rpartition(":")[0] if client.count(":") == 1 or client.startswith("[") else client
        return ip_address(host.strip("[]")) in ip_network(parameters["temp_url_ip_range"])
    except ValueError:
        return False
