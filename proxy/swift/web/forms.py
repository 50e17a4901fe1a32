"""Uploads from a web form: a POST of multipart/form-data, signed with a key for temporary URLs.

The signature is an HMAC of five lines: the path, `redirect`, `max_file_size`, `max_file_count` and `expires`. Fields count
for the files that follow them. Each file is a PUT by the bearer of a signed URL, to the form's path and the file's name.

The rules and messages are those of Swift's middleware formpost, but for two. Swift stores what has arrived of a file that
is cut off. And it redirects a form without files wherever that says, without a look at the signature.

Invariants: files are streamed; nothing is stored or redirected without a valid signature; a form sets no headers but the
four of `_file_headers`, so it can't make a manifest, a symlink or a copy.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from proxy.access.authorization import SignedUrl
from proxy.http.message import Refusal, Request, Response, parse_query
from proxy.http.multipart import Parts, TooLong, Truncated
from proxy.store.bucket_settings.settings import signing_keys
from proxy.store.listings.accounts import DELETED
from proxy.store.model import NoSuchContainer
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError, reason, response_to
from proxy.swift.objects.tempurl import parse_signature
from proxy.swift.paths import Target, check_lengths, check_utf8
from proxy.swift.subrequests import subrequest
from ringstead_common.control_characters import NOT_IN_HEADER
from storage_node.wire.shares import PROJECT

VALUE_BYTES_MAX: Final = 4096
"""The rest of a field is dropped."""
HEAD_BYTES_MAX: Final = 16 * 1024
FIELD_COUNT_MAX: Final = 1000
FIELDS_BYTES_MAX: Final = 1024 * 1024
"""The size of all parts that are no files. Anybody can send them."""

_FORM: Final = b"multipart/form-data"
_PLAIN: Final = (b"Content-Type", b"text/plain")
_ATTRIBUTE: Final = re.compile(r'(\w+)=("(?:[^"]|"(?!;|$))*"|[^";]+)(?:; ?|$)')
_CONTROL: Final = re.compile(NOT_IN_HEADER)
_MARKUP: Final = str.maketrans({'"': "&quot;", "<": "&lt;", ">": "&gt;"})
_EXPIRY_FIELDS: Final = {"x_delete_at": "Unix timestamp", "x_delete_after": "Number of seconds"}
_SIGNED_NUMBERS: Final = ("max_file_size", "max_file_count", "expires")


class _Invalid(Exception):
    """A form that makes no sense. It is answered with 400, and never redirected."""


def boundary_of(request: Request) -> bytes:
    """The boundary of a POST that is a form; empty for any other."""
    content_type = request.headers.get(b"content-type", b"")
    if not content_type.startswith(_FORM) or "bulk-delete" in parse_query(request.query):
        return b""
    kind, attributes = _with_attributes(content_type.decode("latin-1"))
    return attributes.get("boundary", "").encode("latin-1") if kind == _FORM.decode() else b""


async def post_form(service: Service, request: Request, target: Target, boundary: bytes) -> Response:
    """The status of the last file's PUT, or 303 to the form's `redirect`; 400, 401."""
    try:
        return await _Form(service, Call(request, target, None, True), Parts(request.body, boundary)).answer()
    except Truncated:
        problem = "the form ends before its closing boundary"
    except TooLong:
        problem = f"the headers of a part are longer than {HEAD_BYTES_MAX} bytes"
    except _Invalid as error:
        problem = str(error)
    return Refusal(400, problem, [_PLAIN], f"FormPost: {problem}".encode())


class _Form:
    """A form being read."""

    def __init__(self, service: Service, call: Call, parts: Parts) -> None:
        self._service = service
        self._call = call
        self._parts = parts
        self._fields: dict[str, str] = {}
        self._field_count = self._fields_bytes = 0
        self._keys: list[tuple[bytes, bool]] | None = None
        """Each with whether it is only the container's."""
        self._signed_redirect = ""

    async def answer(self) -> Response:
        await self._begin()
        file_count = 0
        stored = None
        while (head := await self._next_head()) is not None:
            headers = _part_headers(head)
            kind, attributes = _with_attributes(headers.get("content-disposition", ""))
            if kind != "form-data" or not attributes.get("filename"):
                await self._read_field(attributes.get("name"), len(head))
                continue
            file_count += 1
            if file_count > self._number("max_file_count"):
                return await self._outcome(400, "max file count exceeded")
            stored = await self._store(attributes["filename"].encode(), headers)
            if stored.status >= 300:
                return await self._outcome(stored.status, failure=stored)
        return await (self._outcome(400, "no files to process") if stored is None else self._outcome(stored.status))

    async def _begin(self) -> None:
        with suppress(Truncated, TooLong):
            if not (await self._parts.content(HEAD_BYTES_MAX)).replace(b"\r\n", b""):
                return
        raise _Invalid("invalid starting boundary")

    async def _next_head(self) -> bytes | None:
        """Some clients end with a boundary that lacks its two dashes."""
        try:
            return await self._parts.head(HEAD_BYTES_MAX)
        except Truncated:
            return None

    async def _read_field(self, name: str | None, head_bytes: int) -> None:
        self._field_count += 1
        self._fields_bytes += head_bytes
        value = b""
        with suppress(Truncated):  # no file follows
            while self._fields_bytes <= FIELDS_BYTES_MAX and (piece := await self._parts.read()):
                self._fields_bytes += len(piece)
                value += piece[: VALUE_BYTES_MAX - len(value)]
        if self._field_count > FIELD_COUNT_MAX or self._fields_bytes > FIELDS_BYTES_MAX:
            raise _Invalid(f"a form may have {FIELD_COUNT_MAX} fields of {FIELDS_BYTES_MAX} bytes together")
        if name is not None:
            try:
                self._fields[name.lower()] = value.decode().rstrip("\r\n-")
            except UnicodeDecodeError:
                raise _Invalid("a field is not UTF-8") from None

    async def _store(self, file_name: bytes, part_headers: Mapping[str, str]) -> Response:
        """The answer to a file's PUT. Raises SwiftError 401, _Invalid, Truncated."""
        service, call = self._service, self._call
        if not await self._signing_keys():
            raise _unauthorized("Invalid Signature")
        file = _File(self._parts, self._number("max_file_size"))
        headers = _file_headers(self._fields, part_headers)
        container_only = await self._check_signature()
        target = Target(call.account, call.container, call.name + file_name)
        call.signed = SignedUrl(*target, container_only)
        call.by_form = True
        call.request.account = call.account
        PROJECT.set(call.account)
        try:
            check_utf8(target.name)
            check_lengths(target.container, target.name, service.settings)
            return await subrequest(service, call, "PUT", target, headers, body=file)
        except Exception as error:
            if file.failure is not None:
                raise file.failure from None
            return response_to(error, call.request.path)

    async def _check_signature(self) -> bool:
        """Whether only a key of the container has signed the fields so far. Raises SwiftError 401, _Invalid."""
        fields = self._fields
        if self._number("expires", "expired") < self._service.clock():
            raise _unauthorized("Form Expired")
        redirect = fields.get("redirect", "")
        lines = "\n".join((redirect, *(fields.get(name) or "0" for name in _SIGNED_NUMBERS)))
        text = b"%b\n%b" % (unquote_to_bytes(self._call.request.path), lines.encode())
        signature = parse_signature(fields.get("signature", ""))
        for key, container_only in await self._signing_keys():
            if signature is not None and hmac.compare_digest(hmac.digest(key, text, signature[0]), signature[1]):
                if _CONTROL.search(redirect):
                    raise _Invalid("redirect has a control character")
                self._signed_redirect = redirect
                return container_only
        raise _unauthorized("Invalid Signature")

    async def _signing_keys(self) -> list[tuple[bytes, bool]]:
        """Read once for a form, from a majority. Raises Unavailable."""
        if self._keys is None:
            store, call = self._service.store, self._call
            self._keys = []
            usable = call.container and self._service.settings.tempurl
            metadata = await store.account_metadata(call.account) if usable else None
            if metadata is not None and DELETED not in metadata:
                self._keys += [(key, False) for key in signing_keys(metadata)]
                with suppress(NoSuchContainer):
                    settings = await store.settings(call.account, call.container)
                    self._keys += [(key, True) for key in settings.temp_url_keys]
        return self._keys

    def _number(self, name: str, shown_name: str = "") -> int:
        try:
            return int(self._fields.get(name) or 0)
        except ValueError:
            raise _Invalid(f"{shown_name or name} not an integer") from None

    async def _outcome(self, status: int, message: str = "", failure: Response | None = None) -> Response:
        redirect = self._fields.get("redirect")
        if redirect and redirect != self._signed_redirect:
            with suppress(SwiftError, _Invalid):
                await self._check_signature()
        if redirect and redirect == self._signed_redirect:
            address = f"{redirect}{'&' if '?' in redirect else '?'}status={status}&message={quote(message)}"
            link = f'<html><body><p><a href="{address.translate(_MARKUP)}">Click to continue...</a></p></body></html>'
            return Response(303, [(b"Location", address.encode())], link.encode())
        if failure is not None:
            failure.headers = [_PLAIN]
            return failure
        line = f"{status} {reason(status)}"
        if message:
            return Refusal(status, message, [_PLAIN], f"{line}\r\nFormPost: {message.title()}".encode())
        return Response(status, [_PLAIN], line.encode())


class _File:
    """The present part as the body of a PUT (a `BodyReader`)."""

    length = None

    def __init__(self, parts: Parts, bytes_max: int) -> None:
        self._parts = parts
        self._left_bytes = bytes_max
        self.failure: Exception | None = None
        """What was wrong with the form, whatever the PUT makes of it."""

    async def read(self) -> bytes:
        try:
            piece = await self._parts.read()
            self._left_bytes -= len(piece)
            if self._left_bytes < 0:
                raise _Invalid("max_file_size exceeded")
        except (Truncated, _Invalid) as error:
            self.failure = error
            raise
        return piece


def _file_headers(fields: Mapping[str, str], part_headers: Mapping[str, str]) -> dict[bytes, bytes]:
    """The headers of a file's PUT. A field counts before the part's own header. Raises _Invalid."""
    headers = {}
    for name, unit in _EXPIRY_FIELDS.items():
        if name in fields:
            try:
                headers[name.replace("_", "-")] = str(int(fields[name]))
            except ValueError:
                raise _Invalid(f"{name} not an integer: {unit} required.") from None
    for name, default in (("content-type", "application/octet-stream"), ("content-encoding", "")):
        value = fields.get(name, part_headers.get(name))
        if value is not None and _CONTROL.search(value):
            raise _Invalid(f"{name} has a control character")
        if value is not None and (value or default):
            headers[name] = value or default
    return {b"transfer-encoding": b"chunked"} | {name.encode(): value.encode() for name, value in headers.items()}


def _part_headers(head: bytes) -> dict[str, str]:
    """The headers by names in lower case. Old browsers send file names in Latin-1."""
    headers = {}
    for line in head.replace(b"\r\n ", b" ").replace(b"\r\n\t", b" ").split(b"\r\n"):
        try:
            text = line.decode()
        except UnicodeDecodeError:
            text = line.decode("latin-1")
        name, _, value = text.partition(":")
        headers[name.lower()] = value.strip()
    return headers


def _with_attributes(value: str) -> tuple[str, dict[str, str]]:
    """`form-data; name="a"` as its first word and its attributes. A backslash escapes nothing, as browsers have it."""
    kind, _, rest = value.partition(";")
    rest = rest.strip()
    attributes, at = {}, 0
    while found := _ATTRIBUTE.match(rest, at):
        attributes[found[1]], at = found[2].strip('"'), found.end()
    return kind.strip(), attributes


def _unauthorized(message: str) -> SwiftError:
    return SwiftError(401, f"FormPost: {message}", ((b"Www-Authenticate", b'Swift realm="unknown"'),))
