"""CORS: which web pages may use a container from a browser.

The container's settings say it, whichever dialect set them (see `proxy.store.cors`). A preflight (OPTIONS with Origin) is
answered from them without any credentials, as browsers send it; any other request with an Origin that a rule lets in has the
headers added to its answer, also to an error.
"""

from __future__ import annotations

from contextlib import suppress

from proxy.http.message import HeaderList, Refusal, Request, Response
from proxy.store.cors import Rules, answer_headers, first_rule, preflight_headers
from proxy.store.model import NoSuchAccount, NoSuchContainer, StoreError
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
    rules = known.cors if known is not None else ()
    if first_rule(rules, origin, method) is None:  # read again: new rules count at once
        try:
            rules = await _rules(service, target)
        except StoreError:
            return  # the answer itself stands
    for name, value in answer_headers(rules, origin, method, headers):
        at = next((at for at, header in enumerate(headers) if header[0] == name == b"Vary"), None)
        if at is None:
            headers.append((name, value))
        else:
            headers[at] = (name, headers[at][1] + b", " + value)


async def _rules(service: Service, target: Target) -> Rules:
    """The container's rules, as they are now, or as they were last seen if its devices are away."""
    if not target.container:
        return ()
    try:
        return (await service.store.settings(target.account, target.container, stale=True)).cors
    except (NoSuchContainer, NoSuchAccount):
        return ()
