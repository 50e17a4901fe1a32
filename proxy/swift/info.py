"""/info: anybody may ask what the cluster can do. `settings.info_document` has the content."""

from __future__ import annotations

import orjson

from proxy.http.message import HeaderList, Request, Response
from proxy.swift.call import Service
from proxy.swift.errors import HTML, SwiftError
from proxy.swift.settings import info_document
from proxy.swift.sync import sync_info

_ALLOW = (b"Allow", b"GET, HEAD, OPTIONS")


async def answer_info(service: Service, request: Request, version: str) -> Response:
    """Answers 200, or else 403 or 405."""
    if request.method == "OPTIONS":
        return Response(200, [HTML, _ALLOW])
    if request.method not in ("GET", "HEAD"):
        raise SwiftError(405, headers=(_ALLOW,))
    if b"swiftinfo_sig=" in request.query or b"swiftinfo_expires=" in request.query:
        raise SwiftError(403, "swiftinfo_sig: this server has no admin section in /info")
    headers: HeaderList = [(b"Content-Type", b"application/json; charset=UTF-8")]
    if origin := request.headers.get(b"origin"):
        headers += [(b"Access-Control-Allow-Origin", origin), (b"Access-Control-Expose-Headers", b"x-trans-id")]
    policies = await service.store.policies.table_or_empty()
    document = {**info_document(service.settings, version, policies), "container_sync": await sync_info(service)}
    return Response(200, headers, orjson.dumps(document))
