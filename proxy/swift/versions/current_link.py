"""`?symlink=get` of an object whose current version has an id.

Problem: in Swift such an object is a static link to its version, and `?symlink=get` shows that link. Clients depend on it:
`swift delete` asks this way whether an object has segments, and would delete those of a version that is still kept.

Idea: no such link is stored here, so it is described from the current version. `?version-id=` gives the version itself.
"""

from __future__ import annotations

from dataclasses import replace

from proxy.http.message import Response
from proxy.http.ranges import parse_ranges
from proxy.store.model import SYMLINK, NoSuchObject
from proxy.store.names import ObjectName
from proxy.store.reads.dynamic_large import DLO
from proxy.store.reads.symlinks import EMPTY_ETAG, Symlink
from proxy.store.version_names import NULL
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError
from proxy.swift.objects.reading import is_unchanged, not_modified, object_headers, unsatisfiable
from proxy.swift.objects.symlinks import etag_for_links
from proxy.swift.paths import quote_name
from proxy.swift.version_ids import current_id


async def current_link(service: Service, call: Call) -> Response | None:
    """The answer to a GET or HEAD; None unless the current version has an id. Raises SwiftError 412, 416."""
    name = ObjectName(call.account, call.container, call.name)
    try:
        info = await service.store.head_object(*name, raw_manifest=True)
    except NoSuchObject:
        return None
    version = current_id(info)
    if version == NULL:
        return None
    target = f"{quote_name(call.container + b'/' + call.name)}?version-id={version}"
    etag = await etag_for_links(service, name, info)
    link = Symlink(quote_name(call.account.encode()), target, etag=etag, size_bytes=info.size_bytes)
    metadata = {item: value for item, value in info.metadata.items() if item != DLO} | {SYMLINK: link.packed()}
    shown = call.found = replace(info, etag=EMPTY_ETAG, size_bytes=0, metadata=metadata)
    named = (b"X-Object-Version-Id", version.encode())
    headers = [*object_headers(shown), named]
    if is_unchanged(call, shown, headers):
        return not_modified(shown, headers)
    if call.request.method == "GET" and b"range" in call.headers and parse_ranges(call.headers[b"range"], 0) == []:
        raise SwiftError(416, headers=(*unsatisfiable(shown).headers, named))
    return Response(200, headers, b"", 0)
