"""Features of Swift that are missing here: a request for one is refused, and the answer names it.

Problem: Swift's clients take 2xx for "done". A setting that is stored and has no effect, or a write of a range that
replaces the whole object, is worse than an error.

Idea: the tables below name each header that Swift's middlewares act on and that nothing here reads.
Whoever builds a feature removes its lines. A value that asks for what is the case anyway (no sharding) is
accepted, so that settings can be cleared.

Rejected: refusing every header and parameter that is not known. Proxies and browsers add their own, and Swift ignores them.

The names are from Swift's middlewares (swift/common/middleware/) and its API reference (api-ref/source/parameters.yaml).
"""

from __future__ import annotations

from old_imports import renamed_in
from proxy.swift.call import Call
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import truthy

__getattr__ = renamed_in(__name__)

SYNC = "container synchronisation"

_CONTAINER_HEADERS = {
    b"x-container-sharding": "sharding of containers on request",
}
_SWITCHES = frozenset((b"x-container-sharding",))
"""Headers that ask for something only where they say yes."""
_LARGE = b"x-static-large-object"
_OF_MANIFESTS = {"PUT": ("put", "get"), "COPY": ("get",), "DELETE": ("delete",)}
"""The values of multipart-manifest with which a request may have that header. A copy's PUT is checked again."""
_RESERVED = (
    "X-Static-Large-Object is a reserved header. "
    "To create a static large object add query param multipart-manifest=put."
)
_OBJECT_HEADERS = {
    b"x-container-sync-auth": f"{SYNC} from a Swift cluster",
    b"content-range": "writing a part of an object",
    _LARGE: "a large object without ?multipart-manifest=put",
}
_OBJECT_HEADER_NAMES = frozenset(_OBJECT_HEADERS)


def refuse_unsupported(call: Call) -> None:
    """Raise SwiftError 400 for a request that asks for something that there is not."""
    method = call.request.method
    if method in ("GET", "HEAD"):
        return
    headers = call.headers
    if call.name:
        # All PUTs of objects come here: one look at the names tells that there is nothing to refuse.
        if not _OBJECT_HEADER_NAMES.isdisjoint(headers):
            _check_object_headers(call)
        return
    for header, value in headers.items():
        feature = _CONTAINER_HEADERS.get(header) if call.container else None
        if feature is not None and _asks(header, value):
            raise _missing(_spelled(header), feature)


def _check_object_headers(call: Call) -> None:
    for header in _OBJECT_HEADER_NAMES.intersection(call.headers):
        if header == _LARGE:
            if call.parameters.get("multipart-manifest") in _OF_MANIFESTS.get(call.request.method, ()):
                continue  # true, if unnecessary
            raise SwiftError(400, _RESERVED)
        raise _missing(_spelled(header), _OBJECT_HEADERS[header])


def _asks(header: bytes, value: bytes) -> bool:
    """Whether a setting would change anything."""
    if header in _SWITCHES:
        return truthy(value)
    return bool(value)


def _spelled(header: bytes) -> str:
    return header.decode("latin-1").title()


def _missing(name: str, feature: str) -> SwiftError:
    return SwiftError(400, f"{name}: this server does not support {feature}")
