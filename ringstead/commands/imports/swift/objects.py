"""An object as either server describes it, in a form that can be compared and written.

One request asks for the thing itself, whatever it is: a symlink and not its target, a manifest and not its segments.

Two things differ between servers for the same object, and are left out of the comparison: the text of a manifest, and so the
ETag by which a static symlink pins a static large object. Such a link is compared by the large object's own ETag.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import quote, unquote

from proxy.store.version_names import NULL
from proxy.swift.metadata import STANDARD
from ringstead.commands.imports.swift.connection import Answer, SwiftFailure
from ringstead.commands.imports.swift.history import Row, parse_time
from ringstead.commands.imports.swift.server import Fields, Place, Server

BROKEN: Final = "broken"
DELETE_AT: Final = "x-delete-at"
DYNAMIC: Final = "x-object-manifest"
_KEPT: Final = frozenset((*STANDARD, "content-type", DELETE_AT, DYNAMIC))
_ITSELF: Final = {"symlink": "get", "multipart-manifest": "get"}
_TO_VERSION: Final = re.compile(r"^%00|\?version-id=")
"""Both forms of the target of the link that Swift keeps under an object's name. A user's link can have neither."""
_DEPTH_MAX: Final = 10
"""The depth of manifests within manifests, as in Swift."""
Segment = dict[str, Any]


@dataclass(frozen=True)
class Link:
    """What a symlink points to."""

    target: Place
    etag: str = ""
    """Empty for a dynamic link."""
    large: bool = False
    """`etag` is that of a static large object, and not that of its manifest."""
    names_account: bool = field(default=False, compare=False)


@dataclass(frozen=True)
class Described:
    """All of an object but its bytes."""

    modified_us: int
    metadata: Fields
    """The headers that a POST replaces."""
    etag: str = ""
    """The ETag of its bytes; empty for a manifest or a symlink."""
    segments: list[Segment] | None = None
    link: Link | None = None
    state: str = ""
    """Ringstead's condition for replacing exactly this."""
    expired: bool = False
    """A version that is listed as the current one, but whose link has expired."""

    @property
    def content(self) -> tuple[object, ...]:
        """What only a PUT changes. A segment's ETag stands for its size too."""
        segments = self.segments and [{**one, "size_bytes": None} for one in self.segments]
        return self.etag, segments, self.link

    @property
    def digest(self) -> str:
        """The digest of the metadata, without the expiry, which a version has only while it is current."""
        items = sorted(item for item in self.metadata.items() if item[0] != DELETE_AT)
        return hashlib.sha256(json.dumps(items).encode()).hexdigest()[:32]

    @property
    def pins(self) -> bool:
        """Whether it can be written only while other objects have certain ETags."""
        return self.segments is not None or (self.link is not None and bool(self.link.etag))

    @property
    def refers(self) -> bool:
        """Whether it needs other objects."""
        return self.segments is not None or self.link is not None or DYNAMIC in self.metadata


def open_object(
    server: Server, place: Place, row: Row, *, body: bool, headers: Fields | None = None
) -> tuple[Described, Answer] | None:
    """One attempt to read a listed object; None if it is not there. The caller closes the answer. Raises SwiftFailure."""
    query = _ITSELF | ({"version-id": row.version_id} if row.version_id else {})
    if body:  # Swift answers a HEAD of a manifest in this format with 500
        query["format"] = "raw"
    answer = server.once("GET" if body else "HEAD", place, query, headers, or_missing=True)
    found = answer.headers
    try:
        if answer.status == 404 or _TO_VERSION.search(found.get("x-symlink-target", "")):
            answer.close()
            return None
        described = _described(server, place, found)
        if _is_static(found):
            if not body:
                answer.close()
                return open_object(server, place, row, body=True, headers=headers)
            described = replace(described, etag="", segments=_segments(server, answer))
        if row.latest and row.version_id not in ("", NULL) and DELETE_AT not in found:
            described = _with_expiry(server, place, row, described)
    except BaseException:
        answer.close()
        raise
    return described, answer


def describe(server: Server, place: Place, row: Row, headers: Fields | None = None) -> Described | None:
    """Describe an object like `open_object`, without the bytes, and with retries. Raises SwiftFailure, Stopped."""
    opened = server.retries.call(lambda: open_object(server, place, row, body=False, headers=headers))
    if opened is None:
        return None
    opened[1].close()
    return opened[0]


def relinked(described: Described, account_of: Callable[[str], str | None]) -> Described:
    """The source's object with Ringstead's name for the account that it links to. Raises SwiftFailure."""
    if (link := described.link) is None:
        return described
    account = account_of(link.target.account)
    if account is None:
        message = f"it links to the account {link.target.account}; name that in --account or --map-project"
        raise SwiftFailure("the source", "", message)
    return replace(described, link=replace(link, target=link.target._replace(account=account)))


def link_headers(target: Server, link: Link) -> dict[str, str]:
    """What makes this link in Ringstead. Raises SwiftFailure, Stopped."""
    headers = {"x-symlink-target": quote(f"{link.target.container}/{link.target.name}")}
    if link.names_account:
        headers["x-symlink-target-account"] = quote(link.target.account)
    if link.etag:
        found = (link.large and target.head(link.target)) or {}
        same = _etag(found) == link.etag
        headers["x-symlink-target-etag"] = found.get("x-manifest-etag", link.etag) if same else link.etag
    return headers


def check_whole(server: Server, account: str, described: Described) -> None:
    """Check that this server still has what a manifest or a static link names.

    Raises SwiftFailure, with the code BROKEN if not.
    """
    if described.pins and _is_broken(server, account, described):
        what = "its target" if described.link else "one of its segments"
        raise SwiftFailure(server.name, BROKEN, f"{what} is gone or has changed")


def _is_broken(server: Server, account: str, described: Described, depth: int = 0) -> bool:
    if (link := described.link) is not None:
        itself = server.head(link.target, {"symlink": "get"}) or {}
        return not link.large and link.etag not in (_etag(itself), itself.get("x-symlink-target-etag"))
    for path, etag in {(one["path"], one["etag"]) for one in described.segments or () if "path" in one}:
        place = Place(account, *path.split("/", 2)[1:])
        found = server.head(place)
        if found is None or _etag(found) != etag:
            return True
        inner = describe(server, place, Row(place.name, 0)) if _is_static(found) and depth < _DEPTH_MAX else None
        if inner is not None and inner.segments and _is_broken(server, account, inner, depth + 1):
            return True
    return False


def _described(server: Server, place: Place, headers: Fields) -> Described:
    try:
        modified_us = parse_time(headers["x-timestamp"])
    except (KeyError, ValueError):
        raise SwiftFailure(server.name, "", "its answer has no X-Timestamp") from None
    metadata = {name: value for name, value in headers.items() if name in _KEPT or name.startswith("x-object-meta-")}
    link = _link(server, place, headers) if "x-symlink-target" in headers else None
    state = headers.get("x-ringstead-import-state", "")
    return Described(modified_us, metadata, "" if link else _etag(headers), link=link, state=state)


def _link(server: Server, place: Place, headers: Fields) -> Link:
    container, _, name = unquote(headers["x-symlink-target"]).partition("/")
    account = unquote(headers.get("x-symlink-target-account", ""))
    link = Link(Place(account or place.account, container, name), headers.get("x-symlink-target-etag", ""))
    try:
        found = (link.etag and server.head(link.target)) or {}
    except SwiftFailure as failure:
        if failure.status not in (401, 403, 409):
            raise
        found = {}
    if found.get("x-manifest-etag") == link.etag:
        link = replace(link, etag=_etag(found), large=True)
    return replace(link, names_account=bool(account))


def _segments(server: Server, answer: Answer) -> list[Segment]:
    document = answer.document()
    try:
        segments = [
            {"data": one["data"]}
            if "data" in one
            else {  # old releases ignore format=raw
                "path": "/" + (one.get("path") or one["name"]).lstrip("/"),
                "etag": one.get("etag") or one["hash"],
                "size_bytes": one.get("size_bytes", one.get("bytes")),
                **({"range": one["range"]} if one.get("range") else {}),
            }
            for one in json.loads(document)
        ]
    except (ValueError, KeyError, TypeError, AttributeError):
        segments = []
    if not segments:
        raise SwiftFailure(server.name, "", "its manifest is damaged", again=True)
    return segments


def _with_expiry(server: Server, place: Place, row: Row, described: Described) -> Described:
    """Swift keeps the expiry not with a version, but with the link to the current one."""
    current = server.head(place, {"symlink": "get"})
    if current is None:
        return replace(described, expired=True)
    if DELETE_AT not in current or current.get("x-object-version-id") != row.version_id:
        return described
    return replace(described, metadata={**described.metadata, DELETE_AT: current[DELETE_AT]})


def _is_static(headers: Fields) -> bool:
    return headers.get("x-static-large-object", "").lower() == "true"


def _etag(headers: Fields) -> str:
    return headers.get("etag", "").strip('"')
