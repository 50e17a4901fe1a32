"""Listings: which page a query asks for, and the page as text, JSON or XML.

The form is chosen by `format=` or, without it, by Accept. JSON and XML pages are one document each, text is a name a line,
and 204 where there is none. Names in JSON and XML are text: all that Swift stores is UTF-8.

Invariant: pure. What a format can't say (control characters in XML 1.0) is replaced there and exact in the other two.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from xml.sax.saxutils import escape, quoteattr

import orjson

from proxy.http.message import HeaderList
from proxy.store.listings.object_page import ObjectPage
from proxy.store.model import ListedContainer, ListedObject, ListedPrefix, ListQuery
from proxy.store.storage_classes.policy_table import name_of
from proxy.swift.call import Call
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import truthy
from proxy.swift.object_rows import JSON_ONLY, json_objects, json_page
from proxy.swift.settings import SwiftSettings
from proxy.swift.times import iso_time
from storage_node.timestamp import microseconds

TEXT = "text/plain"
JSON = "application/json"
XML = "application/xml"
TEXT_XML = "text/xml"
FORMATS: Mapping[str, str] = {"plain": TEXT, "json": JSON, "xml": XML}
_OFFERED = (TEXT, JSON, XML, TEXT_XML)
_NOT_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
_ACCEPT_BYTES_MAX = 4096

Item = ListedContainer | ListedObject | ListedPrefix


def chosen_format(call: Call) -> str:
    """The media type of the answer. Raises SwiftError: 400, or 406 where Accept excludes all that there is."""
    if call.parameters and (wanted := call.parameter("format")):
        return FORMATS.get(wanted.decode().lower(), TEXT)
    return accepted_format(call)


def accepted_format(call: Call, formats: Sequence[str] = _OFFERED) -> str:
    """The one of `formats` that Accept prefers. Raises as `chosen_format`."""
    accept = call.headers.get(b"accept")
    if not accept or accept == b"*/*":
        return formats[0]
    ranges = [_media_range(part) for part in accept[:_ACCEPT_BYTES_MAX].decode("latin-1").lower().split(",")]
    excluded = {media for media, quality in ranges if quality <= 0}
    # The best quality wins, then a type without a wildcard, then the one that the client names first.
    for media, quality in sorted(ranges, key=lambda each: (-each[1], "*" in each[0])):
        for offered in formats:
            covering = (offered, offered.partition("/")[0] + "/*", "*/*", "*")
            if quality > 0 and media in covering and excluded.isdisjoint(covering[: covering.index(media)]):
                return offered
    raise SwiftError(406)


def _media_range(text: str) -> tuple[str, float]:
    """One item of Accept: its type and quality. Raises SwiftError 400."""
    media, *parameters = (piece.strip() for piece in text.split(";"))
    qualities = [value for name, _, value in (each.partition("=") for each in parameters) if name.strip() == "q"]
    # A lone star is not HTTP, but Java's client sends it.
    if (media == "*" or media.count("/") == 1) and len(qualities) <= 1:
        with suppress(ValueError):
            return media, float(qualities[0]) if qualities else 1.0
    raise SwiftError(400, "Invalid Accept header")


def format_headers(call: Call, media_type: str) -> HeaderList:
    """What the answer says of its form."""
    content_type = (b"Content-Type", f"{media_type}; charset=utf-8".encode())
    return [content_type] if "format" in call.parameters else [content_type, (b"Vary", b"Accept")]


def list_query(call: Call, settings: SwiftSettings) -> ListQuery:
    """The page that a request asks for. Raises SwiftError 412 for a limit beyond the announced one."""
    limit = settings.listing_limit
    given = call.parameter("limit")
    if given.isdigit():
        limit = int(given[:20])
        if limit > settings.listing_limit:
            raise SwiftError(412, f"Maximum limit is {settings.listing_limit}")
    return ListQuery(
        prefix=call.parameter("prefix"),
        delimiter=call.parameter("delimiter"),
        marker=call.parameter("marker"),
        end_marker=call.parameter("end_marker"),
        limit=limit,
        reverse=truthy(call.parameter("reverse")),
    )


def rendered(items: Sequence[Item], media_type: str, root: str, name: str) -> bytes:
    """A page in the chosen form. `root` is what XML calls the whole ("account"), `name` the whole's name."""
    if media_type == TEXT:
        names = items.stored.names() if isinstance(items, ObjectPage) else [_name(item) for item in items]
        return b"\n".join([*names, b""])
    if media_type == JSON:
        if isinstance(items, ObjectPage):
            return json_page(items)
        objects = iter(json_objects([item for item in items if isinstance(item, ListedObject)]))
        return orjson.dumps([next(objects) if isinstance(item, ListedObject) else _json_row(item) for item in items])
    rows = "".join([_xml_row(item, root) for item in items])
    return (f'<?xml version="1.0" encoding="UTF-8"?>\n<{root} name={_xml_attribute(name)}>{rows}</{root}>').encode()


def _name(item: Item) -> bytes:
    return item.prefix if isinstance(item, ListedPrefix) else item.name


def _json_row(item: Item) -> dict[str, Any]:
    match item:
        case ListedObject():
            return json_objects([item])[0]
        case ListedContainer():
            return {
                "name": _text(item.name),
                "count": item.object_count,
                "bytes": item.size_bytes,
                "last_modified": iso_time(microseconds(item.timestamp)),
                "storage_policy": name_of(item.policy),
            }
        case ListedPrefix():
            return {"subdir": _text(item.prefix)}


def _xml_row(item: Item, root: str) -> str:
    if isinstance(item, ListedPrefix):
        prefix = _text(item.prefix)
        if root == "account":
            return f"<subdir name={_xml_attribute(prefix)} />"
        return f"<subdir name={_xml_attribute(prefix)}><name>{_xml(prefix)}</name></subdir>"
    kind = "object" if isinstance(item, ListedObject) else "container"
    fields = "".join(
        f"<{key}>{_xml(str(value))}</{key}>" for key, value in _json_row(item).items() if key not in JSON_ONLY
    )
    return f"<{kind}>{fields}</{kind}>"


def _text(name: bytes) -> str:
    return name.decode("utf-8", "replace")


def _xml(text: str) -> str:
    return escape(_NOT_XML.sub("\ufffd", text))


def _xml_attribute(text: str) -> str:
    return quoteattr(_NOT_XML.sub("\ufffd", text))
