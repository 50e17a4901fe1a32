"""Accounts and containers as host names.

    photos.auth-science.example.com/cat.jpg      /v1/AUTH_science/photos/cat.jpg
    auth-science.example.com/photos/cat.jpg      the same

Problem: S3's buckets and websites are host names too, perhaps under the same domain.

Idea: the longest domain that fits a host decides whose it is. Under a domain that both have, a host is Swift's if its
last label names an account. The request is then given the path that it stands for, before anything else looks at it, so
signatures cover that path, as in Swift (swift/common/middleware/domain_remap.py).

Invariant: a host that names no account is left to the others, unless it has too many labels and no other domain fits.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from proxy.http.message import Handler, Request, Response
from proxy.swift.errors import SwiftError, error_response

_RESELLER: Final = b"AUTH"
_BAD_HOST: Final = b"?"
_ABSOLUTE: Final = re.compile(rb"(https?://[^/]+)(/.*)")


class StorageDomains:
    """The hosts under `domains`, answered by `swift`. `other_domains` are those of S3's buckets and websites."""

    def __init__(self, swift: Handler, domains: Sequence[str], other_domains: Sequence[str] = ()) -> None:
        self._swift = swift
        self._domains, self._others = _suffixes(domains), _suffixes(other_domains)

    def prefix_of(self, request: Request) -> bytes:
        """What a request's host puts before its path; empty if the host is none of ours."""
        return _prefix_of(request.headers.get(b"host", b""), self._domains, self._others)

    async def handle(self, request: Request) -> Response:
        """Answer a request that has a prefix. A `Handler`."""
        prefix = self.prefix_of(request)
        if prefix == _BAD_HOST:
            return error_response(SwiftError(400, "Bad domain in host header"))
        requested = quote_from_bytes(unquote_to_bytes(request.path)).encode()
        request.path = prefix + request.path
        request.target = prefix + request.target
        response = await self._swift(request)
        for at, (name, value) in enumerate(response.headers):
            url = _ABSOLUTE.fullmatch(value) if name in (b"Location", b"Content-Location") else None
            if url is not None and url[2].startswith(prefix + requested):
                response.headers[at] = (name, url[1] + url[2][len(prefix) :])
        return response


def _suffixes(domains: Sequence[str]) -> tuple[bytes, ...]:
    """Each with a dot before it; the longest first."""
    return tuple(sorted((b"." + domain.strip(".").lower().encode() for domain in domains), key=len, reverse=True))


@lru_cache(maxsize=1024)
def _prefix_of(host: bytes, domains: tuple[bytes, ...], others: tuple[bytes, ...]) -> bytes:
    name = host.partition(b":")[0].removesuffix(b".")
    domain = next((domain for domain in domains if name.lower().endswith(domain)), b"")
    other = next((other for other in others if (b"." + name.lower()).endswith(other)), b"")
    if not domain or len(other) > len(domain):
        return b""
    *containers, label = name[: -len(domain)].strip(b".").split(b".")
    if len(containers) > 1:
        return b"" if other == domain else _BAD_HOST
    reseller, _, project = label.partition(b"_" if b"_" in label else b"-")
    if reseller.upper() != _RESELLER or not project:
        return b""
    return quote_from_bytes(b"/".join((b"/v1", _RESELLER + b"_" + project, *containers))).encode()
