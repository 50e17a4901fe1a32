"""Below `as-of/MICROSECONDS/`, a database's bucket shows what it held at that time.

pgBackRest 2.45 can't read versions, so it restores from such a path; see docs/decisions/restores-read-a-view.md.

Invariant: a guest's write is answered only once the clock has passed its version's time. Its next write is therefore later,
also in another process, and a view that has a write has all that the guest wrote before it.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

import trio

from proxy.http.message import Response
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.grants import owner_of
from proxy.s3.listing import (
    listing_headers,
    owner_element,
    parse_list_v1,
    parse_list_v2,
    render_list_v1,
    render_list_v2,
)
from proxy.s3.request.headers import VERSION_ID
from proxy.store.listings.views import TIME_US_MAX, list_at, version_at
from proxy.store.model import ContainerInfo, ListedObject, ListedPrefix, NoSuchObject, ObjectListing
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.version_names import id_of, parse_id
from storage_node.timestamp import PULL_US_MAX, microseconds

_VIEW: Final = re.compile(rb"as-of/([0-9]{1,16})/")
_LISTINGS: Final = {"ListObjects": (parse_list_v1, render_list_v1), "ListObjectsV2": (parse_list_v2, render_list_v2)}


def view_path(time_us: int) -> str:
    return f"as-of/{time_us}"


async def run_in_repository(store: ObjectStore, call: Call, run: Operation) -> Response:
    """Answer a request that was admitted as its ordinary operation, `run`."""
    view = _VIEW.match(call.key or call.parameters.get("prefix", "").encode(errors="replace"))
    if view is None:
        response = await run(call)
        if call.request.method in ("PUT", "POST"):
            written = parse_id(dict(response.headers).get(VERSION_ID, b"").decode("latin-1"))
            if (ahead_us := microseconds(written) - store.now_us()) > 0:
                await trio.sleep(min(ahead_us, PULL_US_MAX) / 1e6)
        return response
    path, time_us = view[0], min(int(view[1]), TIME_US_MAX)
    if call.operation in _LISTINGS:
        return await _list(store, call, path, time_us)
    if call.operation not in ("GetObject", "HeadObject") or call.version is not None:
        raise S3Error("InvalidRequest", "A view can only be read and listed.")
    name = ObjectName(call.account, call.bucket, call.key.removeprefix(path))
    if not (version := await version_at(store.containers, name, time_us)):
        raise NoSuchObject("the object did not exist at that time")
    call.key, call.parameters = name.name, {**call.parameters, "versionId": id_of(version)}
    return await run(call)


async def _list(store: ObjectStore, call: Call, path: bytes, time_us: int) -> Response:
    parse, render = _LISTINGS[call.operation]
    request = parse(call.parameters)
    prefix, marker = request.query.prefix, request.query.marker
    if marker > path and not marker.startswith(path):
        raise invalid_argument("start-after", marker.decode(), "The position is outside of this view.")
    query = replace(request.query, prefix=prefix[len(path) :], marker=marker[len(path) :] if marker > path else b"")
    found, truncated = await list_at(store.containers, call.account, call.bucket, query, time_us)
    names = [path + (item.name if isinstance(item, ListedObject) else item.prefix) for item in found]
    items = [
        item._replace(name=name) if isinstance(item, ListedObject) else ListedPrefix(name)
        for item, name in zip(found, names, strict=True)
    ]
    page = ObjectListing(ContainerInfo(call.settings.created, 0, 0, {}), items, truncated, names[-1] if names else b"")
    owner = owner_element(*owner_of(call.user, call.account, call.settings.creator))
    return Response(200, listing_headers(page.container), render(call.bucket, request, page, owner))
