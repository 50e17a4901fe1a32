"""A container as a website under its Swift address: index pages, listings, error pages, redirects to a directory's slash.

Problem: the same addresses serve programs and browsers, and most containers are no websites.

Idea: GET and HEAD come here if nobody has logged in, or if they say `X-Web-Mode: true`. The plain request is tried first,
and only a missing object or a website's container leads further. Each page is fetched by a subrequest of the visitor, so a
website shows nothing that its visitor could not read anyway. The bearer of a signed URL also gets the index page and the
listing of the directory that the URL opens, and the error pages.

The rules are those of Swift's middleware staticweb. `proxy.website` serves the same pages by S3's rules, at its own hosts.

Invariants: a plain read that succeeds costs no further round trip; a stream that is not sent is closed.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import quote, quote_from_bytes, unquote_to_bytes

import orjson
import trio

from proxy.access.authorization import Action, Refused
from proxy.http.message import Response
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.websites import StaticWeb
from proxy.store.model import StoreError
from proxy.swift.auth import requested_address
from proxy.swift.call import NO_PARAMETERS, Call, Service, authorized
from proxy.swift.errors import HTML, SwiftError, error_response, page, response_to
from proxy.swift.listings import chosen_format
from proxy.swift.metadata import truthy
from proxy.swift.objects import tempurl
from proxy.swift.subrequests import derived_call
from proxy.swift.web.listing_pages import disabled_page, listing_page

WEB_MODE: Final = b"x-web-mode"
_DIRECTORY_TYPE: Final = "application/directory"
_SITE_HEADERS: Final = (b"X-Container-Meta-Web-Index", b"X-Container-Meta-Web-Listings")
_NO_SITE: Final = StaticWeb()
_NO_SETTINGS: Final = ContainerSettings("")
_ROWS_INLINE_MAX: Final = 500
"""A longer listing is written in a thread: a row takes some microseconds."""


def is_visit(call: Call) -> bool:
    """Whether a request may be answered with a page."""
    in_web_mode = call.user is None or truthy(call.headers.get(WEB_MODE))
    return in_web_mode and bool(call.container) and call.request.method in ("GET", "HEAD")


async def serve(service: Service, call: Call) -> Response:
    call.settings = _NO_SETTINGS  # until the visitor is let in
    if not call.name:
        return await _container(service, call)
    plain = await _attempt(service, call)
    if plain.status != 404:
        web = call.settings.static_web
        if web is None or not _is_directory_marker(web, plain):
            return plain
    try:
        visit = _Visit(service, call, await _current(service, call))
    except BaseException:
        await plain.discard()
        raise
    if not visit.is_site:
        return plain
    await plain.discard()
    return await visit.directory()


async def _container(service: Service, call: Call) -> Response:
    """A container's own address: its listing, unless that says that the container is a website."""
    known = service.store.cached_settings(call.account, call.container)
    web_mode = truthy(call.headers.get(WEB_MODE))
    if not web_mode and (known is None or known.static_web is None):
        plain = await _attempt(service, call)
        known = service.store.cached_settings(call.account, call.container)  # a refusal has just read them
        if (known is None or known.static_web is None) and not any(name in _SITE_HEADERS for name, _ in plain.headers):
            return plain
    try:
        call.settings = await authorized(service, call, Action.LIST_BUCKET, call.account, call.container)
    except Refused as error:
        known = service.store.cached_settings(call.account, call.container)
        visit = _Visit(service, call, (known and known.static_web) or _NO_SITE)
        return await visit.failure(response_to(error, call.request.path))
    web = await _current(service, call)
    visit = _Visit(service, call, web)
    # Programs could list a bucket here before it was a website here, too. They send parameters, and browsers don't.
    is_listed = web.from_s3 and bool(call.parameters) and not web_mode
    if visit.is_site and not is_listed:
        return await visit.root()
    if web_mode:
        raise SwiftError(404)
    return await service.perform(service, call)


async def _current(service: Service, call: Call) -> StaticWeb:
    """The container's pages as they are set now, so that a change counts at once."""
    with suppress(StoreError):
        return (await service.store.settings(call.account, call.container, stale=True)).static_web or _NO_SITE
    return _NO_SITE


class _Visit:
    """One request for a page that is no plain object."""

    def __init__(self, service: Service, call: Call, web: StaticWeb) -> None:
        self._service = service
        self._call = call
        self._web = web
        self._path = unquote_to_bytes(call.request.path)
        # A signed URL opens no further pages unless the owner has asked for Swift's static web.
        self.is_site = bool(web.index or web.listings) and not (web.from_s3 and call.signed is not None)

    async def root(self) -> Response:
        """The container's own address."""
        chosen_format(self._call)  # Swift treats Accept here as for any listing
        if not self._path.endswith(b"/"):
            return self._with_slash()
        response = await self._index(b"")
        if response is None:
            response = await self._listing()
        elif response.status >= 400:
            return await self.failure(response)
        elif self._call.signed is not None and response.status < 300:
            await response.discard()
            raise tempurl.invalid()  # as in Swift: only a listing stands in for the container
        if response.status == 200 and "format" not in self._call.parameters:
            response.headers.append((b"Vary", b"Accept"))
        return response

    async def directory(self) -> Response:
        """An address in the container at which there is no object, or only a directory's marker."""
        name = self._call.name
        if name.endswith(b"/"):
            return await self._index(name) or await self._listing()
        index = await self._index(name + b"/")
        if index is not None:
            await index.discard()
            return index if index.status in (401, 403, 503) else self._with_slash()
        below = await self._rows(name + b"/", limit="1")
        return self._with_slash() if below.status == 200 and below.body != b"[]" else await self._missing()

    async def failure(self, response: Response) -> Response:
        """An error with the owner's page for its status, if there is one."""
        if not self._web.error:
            return response
        own = await self._fetch(self._call.request.method, b"%d%b" % (response.status, self._web.error.encode()))
        if own.status != 200:
            await own.discard()
            return response
        own.status = response.status
        return own

    async def _missing(self) -> Response:
        return await self.failure(error_response(SwiftError(404)))

    async def _index(self, prefix: bytes) -> Response | None:
        """The index page of a directory, with the visitor's ranges and conditions; None if there is none."""
        if not self._web.index:
            return None
        call = self._call
        index = await self._fetch(call.request.method, prefix + self._web.index.encode(), call.headers, call.parameters)
        return None if index.status == 404 else index

    async def _listing(self) -> Response:
        call, web = self._call, self._web
        path, prefix = self._path.decode(), call.name.decode()
        if not truthy(web.listings.encode()):
            return await self.failure(Response(404, [HTML], disabled_page(web, path, prefix)))
        listed = await self._rows(call.name)
        if listed.status != 200:
            return await self.failure(listed)
        assert isinstance(listed.body, bytes)
        rows = orjson.loads(listed.body)
        if prefix and not rows:
            return await self._missing()
        top = call.parameters.get("temp_url_prefix") if call.signed else None
        query = "" if top is None else _signed_query(call.parameters)
        render = partial(listing_page, web, path, prefix, rows, query, parent=len(prefix) > len(top or ""))
        body = render() if len(rows) <= _ROWS_INLINE_MAX else await trio.to_thread.run_sync(render)
        return Response(200, [HTML, tempurl.GENERATED] if call.signed else [HTML], body)

    async def _rows(self, prefix: bytes, **more: str) -> Response:
        return await self._fetch(
            "GET", b"", None, {"format": "json", "delimiter": "/", "prefix": prefix.decode(), **more}
        )

    async def _fetch(
        self,
        method: str,
        name: bytes,
        headers: Mapping[bytes, bytes] | None = None,
        parameters: Mapping[str, str] = NO_PARAMETERS,
    ) -> Response:
        call = self._call
        if len(name) > self._service.settings.object_name_bytes_max:
            return error_response(SwiftError(404))
        derived = derived_call(call, method, (call.account, call.container, name), headers, parameters)
        if call.signed is not None:
            derived.signed = call.signed._replace(name=name)
        response = await _attempt(self._service, derived)
        call.request.account = call.request.account or derived.request.account
        return response

    def _with_slash(self) -> Response:
        """Relative links need the slash. The query is left behind, and with it a signature."""
        address = requested_address(self._service, self._call.request)
        response = Response(301, [HTML, (b"Location", f"{address}{quote_from_bytes(self._path)}/".encode())], page(301))
        if self._call.request.method == "HEAD":
            response.length = None
        return response


async def _attempt(service: Service, call: Call) -> Response:
    try:
        return await service.perform(service, call)
    except Exception as error:
        return response_to(error, call.request.path)


def _is_directory_marker(web: StaticWeb, response: Response) -> bool:
    marker = (b"Content-Type", (web.directory_type or _DIRECTORY_TYPE).encode())
    return response.status < 400 and (response.length or 0) <= 1 and marker in response.headers


def _signed_query(parameters: Mapping[str, str]) -> str:
    """What makes a link work for the bearer of a URL that is signed for a prefix."""
    signature = tempurl.parse_signature(parameters["temp_url_sig"])
    assert signature is not None
    values = {**parameters, "temp_url_sig": signature[1].hex()}
    names = ("temp_url_prefix", "temp_url_expires", "temp_url_sig", "temp_url_ip_range")
    query = "&".join(f"{name}={quote(values[name])}" for name in names if name in values)
    return f"?{query}&inline" if "inline" in parameters else f"?{query}"
