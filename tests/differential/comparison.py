"""When two answers are the same.

Status, headers and body must be equal, but for what no two servers share: times, request ids, version ids and MIME
boundaries. Times are compared by their form. Version ids must correspond one to one. JSON and XML are compared as values.

Error pages are a difference that the manual lists: where Swift gives its standard page, any text will do. Where it gives a
message of its own, ours must begin with it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from typing import Any
from xml.etree import ElementTree

from tests.differential.exchange import Answer

_NOT_COMPARED = frozenset(
    ("date", "server", "connection", "transfer-encoding", "keep-alive", "x-ringstead-consistency")
)
_ONLY_PRESENT = frozenset(
    ("x-manifest-etag", "x-trans-id", "x-openstack-request-id", "x-auth-token", "x-storage-token")
)
_OF_MANIFEST_TEXT = ("hash", "symlink_etag")
"""These, like X-Manifest-Etag, are the MD5 of a manifest's JSON, which holds times."""
_SECONDS = frozenset(("x-delete-at", "x-auth-token-expires"))
_SECONDS_APART_MAX = 120
_LISTS = frozenset(("allow", "access-control-allow-methods", "access-control-expose-headers", "vary"))
_TIMESTAMP = re.compile(r"(?<![\d.])\d{10}\.\d{5,10}(?!\d)")
_TIMES = (
    (_TIMESTAMP, "<timestamp>"),
    (re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}"), "<ISO time>"),
    (re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"), "<time>"),
    (re.compile(r"[A-Z][a-z]{2}, \d\d [A-Z][a-z]{2} \d{4} \d\d:\d\d:\d\d GMT"), "<HTTP date>"),
)
_PAGE = re.compile(r"<html><h1>([^<]*)</h1><p>[^<]*</p></html>|<!DOCTYPE HTML>.*<title>Error response.*", re.DOTALL)
_BOUNDARY = re.compile(r"boundary=(\S+)")


class Comparison:
    """Compares the answers of one test, and learns which of our ids and timestamps stand for which of Swift's."""

    def __init__(self) -> None:
        self._version_ids: dict[str, str] = {}
        self._timestamps: dict[str, str] = {}

    def translated(self, text: bytes) -> bytes:
        """A part of a request, with our version ids and timestamps in place of Swift's."""
        known = self._timestamps | self._version_ids
        return _TIMESTAMP.sub(lambda found: known.get(found[0], found[0]), text.decode("latin-1")).encode("latin-1")

    def differences(self, method: str, theirs: Answer, ours: Answer, ignored: Collection[str] = ()) -> list[str]:
        """What differs, in words. `ignored` has names of headers and of JSON fields, or `body`."""
        if theirs.status != ours.status:
            return [f"status: Swift {theirs.status} {theirs.body[:200]!r}, we {ours.status} {ours.body[:200]!r}"]
        skipped = _NOT_COMPARED | set(ignored)
        if theirs.status >= 400:  # Swift's HTTP server and ours refuse different requests before they get an id
            skipped |= {"x-trans-id", "x-openstack-request-id"}
            skipped |= {"accept-ranges", "content-encoding"}  # "Error pages" in the manual
        if theirs.status == 405:  # "Allow" in the manual
            ours = ours._replace(headers=ours.headers | {"allow": ours.headers["allow"].replace("COPY, ", "")})
        if method in ("GET", "HEAD") and "origin" in _items(ours.headers.get("vary", "")):  # "CORS answers"
            vary = ", ".join(filter(None, (theirs.headers.get("vary"), "Origin")))
            theirs = theirs._replace(headers=theirs.headers | {"vary": vary})
        if theirs.status == 422:  # Swift gives the time of the object that it has not stored
            skipped |= {"last-modified"}
        if method == "POST":
            skipped |= {"x-timestamp"}  # "Time of a POST" in the manual
        if theirs.status >= 400 or _PAGE.fullmatch(theirs.body.decode("latin-1")):
            skipped |= {"content-length"} if _is_document(theirs) else {"content-length", "content-type"}
        elif method != "HEAD" or theirs.status in (204, 304) or _is_document(theirs):
            skipped |= {"content-length"}  # the bodies are compared instead
        found = list(self._headers(theirs.headers, ours.headers, skipped))
        if theirs.cut != ours.cut:
            found.append(f"the connection is cut: Swift {theirs.cut}, we {ours.cut}")
        elif "body" not in ignored:
            found += self._bodies(theirs, ours, ignored)
        return found

    def _headers(self, theirs: dict[str, str], ours: dict[str, str], skipped: Collection[str]) -> Iterator[str]:
        for name in sorted((theirs.keys() | ours.keys()).difference(skipped)):
            if name not in theirs or name not in ours or not self._same_header(name, theirs[name], ours[name]):
                yield f"{name}: Swift {theirs.get(name)!r}, we {ours.get(name)!r}"

    def _same_header(self, name: str, theirs: str, ours: str) -> bool:
        if name in _ONLY_PRESENT:
            return True
        if name.endswith("version-id"):
            return self._same_version(theirs, ours)
        if name in _SECONDS and theirs.isdecimal() and ours.isdecimal():
            return abs(int(theirs) - int(ours)) <= _SECONDS_APART_MAX
        if name in _LISTS:
            return _items(theirs) == _items(ours)
        if name == "content-type":
            return _BOUNDARY.sub("", theirs) == _BOUNDARY.sub("", ours)
        return _timeless(theirs) == _timeless(ours)

    def _same_version(self, theirs: str, ours: str) -> bool:
        if not _TIMESTAMP.fullmatch(theirs) or ours == "null":
            return theirs == ours
        if theirs not in self._version_ids and ours in self._version_ids.values():
            return False
        return self._version_ids.setdefault(theirs, ours) == ours

    def _same_text(self, theirs: str, ours: str) -> bool:
        if _timeless(theirs) != _timeless(ours):
            return False
        self._timestamps.update(zip(_TIMESTAMP.findall(theirs), _TIMESTAMP.findall(ours), strict=True))
        return True

    def _bodies(self, theirs: Answer, ours: Answer, ignored: Collection[str]) -> Iterator[str]:
        their_text, our_text = _text(theirs), _text(ours)
        if _is_document(theirs):
            try:
                parse = json.loads if "json" in theirs.headers["content-type"] else _xml_value
                documents = parse(theirs.body.lstrip()), parse(ours.body.lstrip())
            except (ValueError, ElementTree.ParseError):
                pass
            else:
                yield from self._values("body", *documents, ignored)
                return
        page = _PAGE.fullmatch(their_text)
        if theirs.status >= 400 and (page or not their_text):
            return
        if page and (our_page := _PAGE.fullmatch(our_text)):
            their_text, our_text = page[1], our_page[1]
        if theirs.status >= 400 and our_text.startswith(their_text.rstrip()):
            return
        if not self._same_text(their_text, our_text):
            yield f"body: Swift {their_text[:600]!r}, we {our_text[:600]!r}"

    def _values(self, where: str, theirs: Any, ours: Any, ignored: Collection[str]) -> Iterator[str]:
        if isinstance(theirs, dict) and isinstance(ours, dict):
            if "slo_etag" in theirs:
                ignored = {*ignored, *_OF_MANIFEST_TEXT}
            for key in sorted((theirs.keys() | ours.keys()).difference(ignored)):
                yield from self._values(f"{where}.{key}", theirs.get(key, ...), ours.get(key, ...), ignored)
        elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
            for index, pair in enumerate(zip(theirs, ours, strict=True)):
                yield from self._values(f"{where}[{index}]", *pair, ignored)
        elif isinstance(theirs, str) and isinstance(ours, str):
            if not (self._same_version if where.endswith(".version_id") else self._same_text)(theirs, ours):
                yield f"{where}: Swift {theirs!r}, we {ours!r}"
        elif theirs != ours:
            yield f"{where}: Swift {theirs!r}, we {ours!r}"


def _is_document(answer: Answer) -> bool:
    media_type = answer.headers.get("content-type", "").partition(";")[0]
    return media_type in ("application/json", "application/xml", "text/xml")


def _xml_value(text: bytes) -> Any:
    def value(element: ElementTree.Element) -> Any:
        return {"@": element.attrib, element.tag: [value(child) for child in element] or (element.text or "").strip()}

    return value(ElementTree.fromstring(text))


def _text(answer: Answer) -> str:
    text = answer.body.decode("latin-1")
    boundary = _BOUNDARY.search(answer.headers.get("content-type", ""))
    return text.replace(boundary[1], "<boundary>") if boundary else text


def _timeless(text: str) -> str:
    for pattern, name in _TIMES:
        text = pattern.sub(name, text)
    return text


def _items(value: str) -> set[str]:
    return {item.strip().lower() for item in value.split(",")}
