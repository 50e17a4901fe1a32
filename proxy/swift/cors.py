"""CORS: which web pages may use a container from a browser.

The container's settings say it, whichever dialect set them (see `proxy.store.bucket_settings.cors`). A preflight (OPTIONS
with Origin) is answered from them without any credentials, as browsers send it; any other request with an Origin that a rule
lets in has the headers added to its answer, also to an error.
"""

from __future__ import annotations

from contextlib import suppress
from urllib.parse import unquote_to_bytes

from proxy.http.message import HeaderList, Refusal, Request, Response
from proxy.store.bucket_settings.cors import Rules, add_headers, first_rule, preflight_headers, vary_by_origin
from proxy.store.model import NoSuchAccount, NoSuchContainer, StoreError
from proxy.store.names import ObjectName
from proxy.swift.call import Service
from proxy.swift.errors import HTML, SwiftError, page
from proxy.swift.paths import Target, parse_path

_METHODS = b"Access-Control-Allow-Methods"


async def preflight(service: Service, target: Target, headers: dict[bytes, bytes], allow: bytes) -> Response:
    """OPTIONS: 200 with the methods; for a page's preflight 200 or 401, as the container says."""
    origin = headers.get(b"origin")
    if not origin or not target.container:
        return Response(200, [HTML, (b"Allow", allow)])
    wanted = headers.get(b"access-control-request-method", b"")
    granted = None
    if wanted in allow.split(b", "):
        requested = headers.get(b"access-control-request-headers", b"")
        granted = preflight_headers(await _rules(service, target), origin, wanted, requested)
    if granted is None:
        # As in Swift, without COPY, and without a challenge: no credentials could change this answer.
        headers_of_refusal = [HTML, (b"Allow", allow.removeprefix(b"COPY, "))]
        return Refusal(401, "no CORS rule allows this", headers_of_refusal, page(401))
    if not target.name:  # a container can't be copied
        granted = [(name, value.removeprefix(b"COPY, ") if name == _METHODS else value) for name, value in granted]
    return Response(200, [(b"Allow", allow), *granted])


async def answer_page(service: Service, request: Request, headers: HeaderList) -> None:
    """`expose` for the container that a request names, if it names one. Through a symbolic link, for the target's."""
    if request.path.startswith(b"/v1/") and request.headers[b"origin"]:
        with suppress(SwiftError):
            location = dict(headers).get(b"Content-Location") if request.method in ("GET", "HEAD") else None
            target = parse_path(location or request.path, service.settings)
            await expose(service, target, request.headers[b"origin"], headers, request.method)


async def expose(service: Service, target: Target, origin: bytes, headers: HeaderList, method: str = "GET") -> None:
    """Add what lets the page at `origin` read this answer, if a rule does."""
    known = service.store.cached_settings(target.account, target.container)
    rules = service.store.default_cors.rules_for(known) if known is not None else ()
    if first_rule(rules, origin, method) is None:  # read again: new rules count at once
        with suppress(StoreError):  # the answer itself stands
            rules = await _rules(service, target)
    add_headers(headers, rules, origin, method)


def vary(service: Service, request: Request, headers: HeaderList) -> None:
    """Tell caches that a read's answer depends on the origin, if its container or a link's target has rules."""
    if not request.path.startswith(b"/v1/"):
        return
    target = dict(headers).get(b"Content-Location")
    if (
        service.store.default_cors.rules
        or _has_rules(service, request.path)
        or (target and _has_rules(service, target))
    ):
        vary_by_origin(headers)


def _has_rules(service: Service, path: bytes) -> bool:
    containers = service.store.containers
    parts = (unquote_to_bytes(path) if b"%" in path else path).split(b"/", 4)
    if len(parts) < 4 or parts[3] not in containers.with_cors:
        return False
    try:
        return bool(containers.last_settings(ObjectName(*parse_path(path, service.settings))).cors)
    except SwiftError:
        return False


async def _rules(service: Service, target: Target) -> Rules:
    """The container's rules, as they are now, or as they were last seen if its devices are away."""
    if not target.container:
        return ()
    try:
        settings = await service.store.settings(target.account, target.container, stale=True)
    except (NoSuchContainer, NoSuchAccount):
        return service.store.default_cors.rules
    return service.store.default_cors.rules_for(settings)
