"""`PUT ?extract-archive=tar`: each regular file of the body becomes an object, and missing containers are created.

Problem: an archive may be larger than memory and take longer than a client waits, and each file has to obey all that a PUT
does: rights, quotas, versioning, limits.

Idea: each file is a request of its own with the archive's token, whose body is read from the archive. The status is always
200, and the summary in the body says what happened. If that takes long, the work goes on inside the answer's stream, which
gives white space between files.

Rejected: `proxy.slow_answers`. Its work goes on beside the request, but only the connection's task may read the body.

The rules and messages are those of Swift's middleware bulk.

Invariants:
- The archive of a sender who can store no file at its path is not read. A user's archive for a whole account is, because
  it names the containers, and any of them may admit that user. Little is skipped until one has.
- A file that is cut off is not stored.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import trio

from proxy.access.authorization import Action, Refused
from proxy.http.message import BodyReader, ClientDisconnected, Handler, Request, Response, parse_query
from proxy.store.events.publisher import ORIGIN
from proxy.store.streams import EMPTY_BODY
from proxy.swift import callers
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError, page, response_to
from proxy.swift.listings import TEXT_XML, XML
from proxy.swift.objects.decompression import BadArchive, Expanded
from proxy.swift.objects.tar_stream import TarFile, TarStream
from proxy.swift.paths import Target, check_utf8, quote_name
from proxy.swift.subrequests import derived_call
from proxy.swift.summaries import (
    SEPARATOR,
    XML_DECLARATION,
    late_error,
    status_line,
    summary_document,
    summary_format,
    summary_headers,
)
from ringstead_common.control_characters import NOT_IN_HEADER

SKIPPED_BYTES_MAX: Final = 16 * 1024**3
"""The bytes of headers, and of entries that are not stored. They cost time to expand, and count towards no quota."""
FIRST_SKIPPED_BYTES_MAX: Final = 64 * 1024**2
"""Like `SKIPPED_BYTES_MAX`, before the first file, so that an archive of directories alone costs little."""
STRANGERS_SKIPPED_BYTES_MAX: Final = 1024**2
"""The limit while the sender has shown no right to store files."""

_COMPRESSIONS: Final = {"tar": "", "tar.gz": "gzip", "tar.bz2": "bzip2"}
_META: Final = b"x-object-meta-"
_EXPIRY: Final = (b"x-delete-at", b"x-delete-after")
_XATTR: Final = re.compile(rb"(?:SCHILY|LIBARCHIVE)\.xattr\.user\.(?:mime_type|meta\.(.*))", re.DOTALL)
_NO_NAME: Final = re.compile(rb"[^!#-'*+.0-9A-Z^-z|~\x80-\xff-]")
_NO_VALUE: Final = re.compile(NOT_IN_HEADER.encode())


def is_extraction(request: Request) -> bool:
    """Whether a PUT brings an archive to unpack."""
    return "extract-archive" in parse_query(request.query)


async def extract_archive(service: Service, request: Request, target: Target, answer: Handler) -> Response:
    """200 with a summary; 400 for an unknown format. `answer` authenticates and answers a request, or raises."""
    call = Call(request, target, None, False)
    compression = _COMPRESSIONS.get(call.parameters["extract-archive"].lower().strip("."))
    if compression is None:
        raise SwiftError(400, "Unsupported archive format")
    extraction = _Extraction(service, call, compression, answer)
    return Response(200, summary_headers(extraction.media_type), extraction)


class _Extraction:
    """The work on one archive, as the stream of its answer (a `ResponseStream`)."""

    def __init__(self, service: Service, call: Call, compression: str, answer: Handler) -> None:
        self._service = service
        self._settings = settings = service.settings
        self._call = call
        self._answer = answer
        self._origin = ORIGIN.get()
        self.media_type = summary_format(call)
        body = Expanded(call.request.body, compression) if compression else call.request.body
        self._archive = TarStream(body, settings.archive_entry_count_max, STRANGERS_SKIPPED_BYTES_MAX)
        self._base = (call.container + b"/" + call.name).rstrip(b"/")
        self._seen_containers: set[bytes] = set()
        self._container_count = self._file_count = 0
        """How many containers and files were created."""
        self._errors: list[tuple[str, str]] = []
        self._failure_status = 400
        self._may_store = self._begun = self._ended = False

    async def read(self) -> bytes:
        """Work until it is time for white space, or for the summary."""
        if self._ended:
            return b""
        token = ORIGIN.set(self._origin)  # the handler that knew who asks has returned
        try:
            outcome = await self._work(trio.current_time() + self._settings.quiet_s_max)
        except ClientDisconnected:
            raise
        except Exception as error:
            outcome = self._outcome_of(error)
        finally:
            ORIGIN.reset(token)
        begun, self._begun = self._begun, True
        if outcome is None:
            return XML_DECLARATION if not begun and self.media_type in (XML, TEXT_XML) else b" "
        self._ended = True
        fields = {
            "Response Status": status_line(outcome[0]),
            "Response Body": outcome[1],
            "Number Files Created": self._file_count,
        }
        return SEPARATOR * begun + summary_document(self.media_type, fields, self._errors, "extract")

    async def aclose(self) -> None:
        """Nothing is open between files."""

    async def _work(self, until_s: float) -> tuple[int, str] | None:
        """The status and message of the summary; None if there is more to do."""
        if self.media_type is None:
            raise SwiftError(406)
        if self._call.request.body.length == 0 and b"content-length" not in self._call.headers:
            raise SwiftError(411)
        if not self._begun:
            await self._admit()
        while len(self._errors) < self._settings.archive_failure_count_max:
            file = await self._archive.next_file()
            if file is None:
                break
            await self._extract(file)
            if trio.current_time() >= until_s:
                return None
        if self._errors:
            return self._failure_status, ""
        return (201, "") if self._file_count else (400, "Invalid Tar File: No Valid Files")

    async def _admit(self) -> None:
        """Authenticate the caller again. Raises BadCredentials, or Refused where no file of any name could be stored."""
        call = self._call
        user = call.user = call.request.caller = await callers.caller_of(self._service, call.headers)
        try:
            await authorized(self._service, call, Action.PUT_OBJECT, call.account, call.container, call.name + b"/")
        except Refused as refused:
            if refused.final and (call.container or user is None or user.reader):
                raise
        else:
            self._may_store = True
            self._archive.skipped_bytes_max = FIRST_SKIPPED_BYTES_MAX

    def _outcome_of(self, error: Exception) -> tuple[int, str]:
        if isinstance(error, BadArchive):
            return 400, f"Invalid Tar File: {error}"
        known = late_error(self._call, error)
        return known.status, known.message or page(known.status).decode()

    async def _extract(self, file: TarFile) -> None:
        """Store a file, or note why not. Raises SwiftError where the rest is not worth trying."""
        path = file.name.removeprefix(b"./").lstrip(b"/")
        if self._base:
            path = self._base + b"/" + path
        container, slash, name = path.partition(b"/")
        if not slash:
            return  # it belongs to no container
        try:
            check_utf8(path)
            if file.length > self._settings.file_size_bytes_max:
                raise SwiftError(413)
            headers = _file_headers(self._call.headers, file)
        except SwiftError as error:
            self._note(path, error.status)
            return
        container_status = 200 if container in self._seen_containers else await self._ensure(container)
        try:
            status = await self._ask("PUT", container, name, headers, file)
        except BadArchive:
            self._note(path, 499)
            raise
        if status < 300:
            self._file_count += 1
            self._archive.note_stored()
            return
        if container_status >= 300:
            self._note(b"/v1/%b/%b" % (self._call.account.encode(), container), container_status)
        self._note(path, status)
        if status == 401:
            raise SwiftError(401)
        if status >= 500:
            self._failure_status = 502

    async def _ensure(self, container: bytes) -> int:
        """Create a container if it is missing; the last status. A writer may lack the right to look at it."""
        status = await self._ask("HEAD", container)
        if status == 404:
            status = await self._ask("PUT", container)
            self._container_count += status < 300
        if status == 401:
            raise SwiftError(401)
        if self._container_count > self._settings.archive_container_count_max:
            count_max = self._settings.archive_container_count_max
            raise SwiftError(400, f"More than {count_max} containers to create from tar.")
        self._seen_containers.add(container)
        return status

    async def _ask(
        self,
        method: str,
        container: bytes,
        name: bytes = b"",
        headers: Mapping[bytes, bytes] | None = None,
        body: BodyReader = EMPTY_BODY,
    ) -> int:
        outer = self._call.request
        request = derived_call(self._call, method, (self._call.account, container, name), headers, body=body).request
        try:
            response = await self._answer(request)
        except Exception as error:
            self._archive.check()
            response = response_to(error, request.path)
        outer.account = outer.account or request.account
        was_authorized = bool(request.account)
        if self._may_store or (method == "PUT" and was_authorized):
            self._archive.skipped_bytes_max = SKIPPED_BYTES_MAX
        return response.status

    def _note(self, path: bytes, status: int) -> None:
        bytes_max = self._settings.container_name_bytes_max + self._settings.object_name_bytes_max + 2
        self._errors.append((quote_name(path[:bytes_max]), status_line(status)))


def _file_headers(outer: Mapping[bytes, bytes], file: TarFile) -> dict[bytes, bytes]:
    """The request's metadata and expiry, and the file's extended attributes. Raises SwiftError 400 for what is no header."""
    headers = {name: value for name, value in outer.items() if name.startswith(_META) or name in _EXPIRY}
    for key, value in file.records.items():
        if found := _XATTR.fullmatch(key):
            name = b"content-type" if found[1] is None else _META + found[1].lower()
            if _NO_NAME.search(name) or _NO_VALUE.search(value):
                raise SwiftError(400)
            headers[name] = value
    return headers | {b"content-length": b"%d" % file.length}
