"""Signed URLs: one object for anybody who has the address, for a time.

    /v1/AUTH_science/c/o?temp_url_sig=…&temp_url_expires=1700000000[&temp_url_prefix=…][&filename=…][&inline]

The signature is an HMAC over method, expiry and path (or `prefix:` and the path's beginning; with `ip=RANGE` before all)
under a key that the account or the container has in its metadata, `Temp-URL-Key` or `Temp-URL-Key-2`, so that keys can be
changed one after the other. A URL signed for GET, PUT or POST is good for HEAD too. The signature does not cover other
parameters, so they are dropped: `multipart-manifest=delete` or `version-id` would reach other objects.

Invariants: signatures are compared in constant time; a signed URL gives the rights of the account's owner on this one
object and no more; a PUT by one may not make a manifest, which could name any object of the account. A large object is
read whole with the account's key; with a container's key only if all its segments are in that container, or public.

The rules are those of Swift's tempurl middleware (swift/common/middleware/tempurl.py), whose defaults hide an object's
metadata too, but for names that begin with `Public-`.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from urllib.parse import parse_qsl, quote

from proxy.http.dates import http_date
from proxy.http.message import HeaderList, Request, Response
from proxy.store.bucket_settings.settings import signing_keys
from proxy.store.listings.accounts import DELETED
from proxy.store.model import NoSuchContainer
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError, challenge
from proxy.swift.paths import Target
from proxy.swift.settings import SIGNATURE_DIGESTS, TEMPURL_DROPPED, TEMPURL_HIDDEN, TEMPURL_METHODS, TEMPURL_SHOWN

GENERATED = (b"X-Backend-Content-Generator", b"staticweb")
"""What static web adds to its answer to a signed request. It is not sent."""

_SIGNED_ELSEWHERE = {"HEAD": ("HEAD", "GET", "PUT", "POST")}
_READS = ("GET", "HEAD")
_DIGEST_OF_LENGTH = {20: "sha1", 32: "sha256", 64: "sha512"}
_PARAMETERS = frozenset(
    ("temp_url_sig", "temp_url_expires", "temp_url_prefix", "temp_url_ip_range", "filename", "inline")
)
_REFERENCES = (b"x-object-manifest", b"x-copy-from", b"x-symlink-target")
"""Headers with which a writer could point at objects that the URL is not for."""
_DROPPED_HEADERS = frozenset(name.encode() for name in TEMPURL_DROPPED)
_HIDDEN_HEADERS = TEMPURL_HIDDEN.removesuffix("*").encode()
_SHOWN_HEADERS = TEMPURL_SHOWN.removesuffix("*").encode()
_HEXADECIMAL = re.compile(r"(?:[0-9a-f]{2})+")
_LAST_DATE_S = 253_402_300_799
"""The end of the year 9999: HTTP can't write a later date."""


def is_signed(query: bytes) -> bool:
    """Whether a query asks to be judged by its signature."""
    return b"temp_url_" in query and not parameters_of(query).keys().isdisjoint(("temp_url_sig", "temp_url_expires"))


def parameters_of(query: bytes) -> dict[str, str]:
    """The parameters that count in a signed URL; of a repeated one the first."""
    pairs = parse_qsl(query.decode("utf-8", "replace"), keep_blank_values=True)
    return {name: value for name, value in reversed(pairs) if name in _PARAMETERS}


def invalid() -> SwiftError:
    """The refusal of a signed URL."""
    return SwiftError(401, "401 Unauthorized: Temp URL invalid\n", (challenge(b""),))


async def check_signature(service: Service, request: Request, target: Target) -> bool:
    """Whether a signed URL is good for its container only: False where the account's key has signed it.

    Raises SwiftError 401 where it is not good for this request, 400.
    """
    parameters = parameters_of(request.query)
    method = request.method
    expires_s = _expiry(parameters.get("temp_url_expires", ""))
    signature = parse_signature(parameters.get("temp_url_sig", ""))
    path = _signed_path(method, target, parameters.get("temp_url_prefix"))
    ip_range = parameters.get("temp_url_ip_range", "")
    if signature is None or path is None or expires_s is None or expires_s <= service.clock():
        raise invalid()
    if ip_range and not _address_fits(ip_range, request.client):
        raise invalid()
    digest, expected = signature
    beginning = b"ip=%b\n" % ip_range.encode() if ip_range else b""
    texts = [
        b"%b%b\n%d\n%b" % (beginning, name.encode(), expires_s, path)
        for name in _SIGNED_ELSEWHERE.get(method, (method,))
    ]

    def signed_with(keys: Sequence[bytes]) -> bool:
        return any(hmac.compare_digest(hmac.digest(key, text, digest), expected) for key in keys for text in texts)

    by_account = signed_with(await _account_keys(service, target))
    if not by_account and not await _signed_by_container(service, target, signed_with):
        raise invalid()
    if method not in _READS:
        for header in request.headers:
            if header in _REFERENCES:
                raise SwiftError(400, f"The header {header.decode().title()!r} is not allowed in this tempurl")
    return not by_account


def _signed_path(method: str, target: Target, prefix: str | None) -> bytes | None:
    """The last line of what is signed; None where no signed URL is good for this request.

    One for all of a container also opens the container's own address, for static web alone (see `finish`).
    """
    is_web_root = method in _READS and prefix == ""
    if method not in TEMPURL_METHODS or not target.container or not (target.name.strip(b"/") or is_web_root):
        return None
    container = b"/v1/%b/%b/" % (target.account.encode(), target.container)
    if prefix is None:
        return container + target.name
    return b"prefix:" + container + prefix.encode() if target.name.startswith(prefix.encode()) else None


def restrict(call: Call) -> None:
    """Drop the parameters and headers that the bearer of a signed URL may not use."""
    call.parameters = parameters_of(call.request.query)
    if not _DROPPED_HEADERS.isdisjoint(call.headers):
        call.headers = {name: value for name, value in call.headers.items() if name not in _DROPPED_HEADERS}


def finish(call: Call, response: Response) -> None:
    """Make an operation's answer one for the bearer of a signed URL. Raises SwiftError 401 for a container's listing."""
    headers, parameters = response.headers, call.parameters
    if GENERATED in headers:
        headers.remove(GENERATED)
        parameters = {**parameters, "inline": ""}
    elif not call.name and response.status < 300:
        raise invalid()
    hide_metadata(headers)
    if call.request.method in _READS and response.status < 300:
        decorate(headers, parameters, Target(call.account, call.container, call.name))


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
        headers.append((b"Expires", http_date(min(expires_s, _LAST_DATE_S) * 1_000_000)))
    said = any(header[0] == b"Content-Disposition" for header in headers)
    if said and not parameters.get("filename") and "inline" not in parameters:
        return
    headers[:] = [header for header in headers if header[0] != b"Content-Disposition"]
    filename = parameters.get("filename") or target.name.rstrip(b"/").rpartition(b"/")[2].decode("utf-8", "replace")
    kind = "inline" if "inline" in parameters else "attachment"
    disposition = kind
    if kind == "attachment" or parameters.get("filename"):
        disposition = f"{kind}; filename=\"{quote(filename, safe=' /')}\"; filename*=UTF-8''{quote(filename)}"
    headers.append((b"Content-Disposition", disposition.encode()))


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
    try:
        if text.upper().endswith("Z"):
            return int(datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC).timestamp())
        return int(text)
    except ValueError:
        return None


def parse_signature(text: str) -> tuple[str, bytes] | None:
    """Digest and value of a signature: hexadecimal, or `sha512:` and base64 in either alphabet, padded or not."""
    name, colon, encoded = text.partition(":")
    if not colon:
        value = bytes.fromhex(text) if _HEXADECIMAL.fullmatch(text) else b""
    else:
        encoded = encoded.rstrip("=")
        alphabet = None if "+" in encoded or "/" in encoded else b"-_"
        try:
            value = base64.b64decode(encoded + "=" * (-len(encoded) % 4), alphabet, validate=True)
        except ValueError:
            return None
    digest = _DIGEST_OF_LENGTH.get(len(value))
    if digest is None or digest not in SIGNATURE_DIGESTS or (colon and name != digest):
        return None
    return digest, value


def _address_fits(ip_range: str, client: str) -> bool:
    try:
        host = client.rpartition(":")[0] if client.count(":") == 1 or client.startswith("[") else client
        return ip_address(host.strip("[]")) in ip_network(ip_range)
    except ValueError:
        return False
