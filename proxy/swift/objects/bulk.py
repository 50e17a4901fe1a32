"""Many objects in one request: bulk delete, and the summary that it and a manifest's deletion answer with.

    POST /v1/AUTH_science?bulk-delete
    container/object%201
    container

The answer's status is 200 even where nothing could be deleted; what happened is in its body (see summaries). All objects are
deleted first, several at a time, and then the containers. A name that is listed twice is deleted once and then counts as not
found: a second DELETE could remove an older version that the first one has restored.

Invariants: never more than `bulk_delete_count_max` names, nor a body longer than they could be; each name is deleted by a
DELETE of its own (see subrequests); an account is never deleted; a long list is read only if the caller may delete one of
its first names.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from old_imports import renamed_in
from proxy.access.authorization import Action, Refused
from proxy.concurrency import for_each
from proxy.http.message import Response
from proxy.store.names import ObjectName
from proxy.swift.call import NO_PARAMETERS, Call, Service, authorized, read_whole
from proxy.swift.errors import SwiftError, translated
from proxy.swift.listings import TEXT
from proxy.swift.paths import check_lengths, check_utf8, quote_name
from proxy.swift.subrequests import subrequest
from proxy.swift.summaries import (
    late_error,
    status_line,
    summary_document,
    summary_format,
    summary_headers,
    with_white_space,
)
from ringstead_common.text import plain_utf8

__getattr__ = renamed_in(__name__)

_LINE_BYTES_MAX = 3 * 1300
"""A name's bytes, percent-encoded, and slashes."""
FIRST_BYTES_MAX = 64 * 1024
"""The size of a list, while its sender has shown no right. Only the names say which containers' ACLs count."""
_FIRST_NAMES_MAX = 100
"""Among so many names that right is looked for."""
_LIST_TYPES = (b"text/plain", b"application/x-www-form-urlencoded")
"""The second is what curl sends unless it is told otherwise."""


class Deletion(NamedTuple):
    path: bytes
    """As the client wrote it, for the list of errors."""
    target: ObjectName
    """Without a name it is a container."""
    parameters: Mapping[str, str] = NO_PARAMETERS
    headers: Mapping[bytes, bytes] | None = None


@dataclass(slots=True)
class Tally:
    """What became of the names of one request."""

    deleted: int = 0
    missing: int = 0
    errors: list[tuple[str, str]] = field(default_factory=list)
    """Quoted name and what stood in the way."""
    unavailable: bool = False
    """One of the errors is the cluster's, so a retry may succeed."""


async def bulk_delete(service: Service, call: Call) -> Response:
    """POST or DELETE ?bulk-delete: 200 with a summary."""
    try:
        check_acceptable(call)
        paths = parse_paths(await _read_list(service, call), service.settings.bulk_delete_count_max)
    except SwiftError as error:
        return summary(call, Tally(), status_line(error.status), error.message)
    return await summarized(service, call, partial(_delete_paths, service, call, paths))


def check_acceptable(call: Call) -> None:
    """Raise SwiftError 406 if the caller accepts no form of the summary."""
    if summary_format(call) is None:
        raise SwiftError(406)


async def _read_list(service: Service, call: Call) -> bytes:
    """Read the list of names of a bulk deletion. Raises SwiftError 403, 406, 411, 413."""
    if not (call.headers.get(b"content-type") or b"text/plain").startswith(_LIST_TYPES):
        raise SwiftError(406)
    if call.request.body.length == 0 and b"content-length" not in call.headers:
        raise SwiftError(411)
    body = call.request.body if call.sees_secrets else _GuardedList(service, call)
    return await read_whole(body, service.settings.bulk_delete_count_max * _LINE_BYTES_MAX)


class _GuardedList:
    """The body of somebody who is not the account's owner (a `BodyReader`)."""

    def __init__(self, service: Service, call: Call) -> None:
        self._service = service
        self._call = call
        self.length = call.request.body.length
        self._start = b""

    async def read(self) -> bytes:
        """The next piece. Raises SwiftError 403 at FIRST_BYTES_MAX, unless the names so far show a right."""
        piece = await self._call.request.body.read()
        if len(self._start) <= FIRST_BYTES_MAX:
            self._start += piece
            if len(self._start) > FIRST_BYTES_MAX and not await self._may_delete_some():
                raise SwiftError(403, f"None of the first {_FIRST_NAMES_MAX} names may be deleted")
        return piece

    async def _may_delete_some(self) -> bool:
        call, settings = self._call, self._service.settings
        for line in dict.fromkeys(plain_utf8(self._start).split(b"\n")[:_FIRST_NAMES_MAX]):
            container, _, name = unquote_to_bytes(line.strip()).lstrip(b"/").partition(b"/")
            action = Action.DELETE_OBJECT if name else Action.DELETE_BUCKET
            with suppress(Refused, SwiftError):
                check_utf8(container + name)
                check_lengths(container, name, settings)
                if container:
                    await authorized(self._service, call, action, call.account, container, name)
                    return True
        return False


def parse_paths(data: bytes, count_max: int) -> list[bytes]:
    """The decoded names of a list. Empty lines count towards the limit, as in Swift. Raises SwiftError 400, 413."""
    lines = data.split(b"\n", count_max)
    if len(lines) > count_max and lines[-1].strip(b" \t\r"):
        raise SwiftError(413, f"Maximum Bulk Deletes: {count_max} per request")
    if max(map(len, lines)) > _LINE_BYTES_MAX:
        raise SwiftError(400, "Invalid File Name")
    return [unquote_to_bytes(name) for line in lines if (name := line.strip())]


async def _delete_paths(service: Service, call: Call, paths: Sequence[bytes]) -> Response:
    objects: list[Deletion] = []
    containers: list[Deletion] = []
    for path in paths:
        container, _, name = path.lstrip(b"/").partition(b"/")
        (objects if name else containers).append(Deletion(path, ObjectName(call.account, container, name)))
    tally = Tally()
    for deletions in (objects, containers):
        await delete_each(service, call, deletions, tally)
    return outcome(service, call, tally)


async def delete_each(service: Service, call: Call, deletions: Sequence[Deletion], tally: Tally) -> None:
    """Delete several at a time and count in `tally`. A failure stops nothing, until there are too many."""
    settings = service.settings
    first: dict[ObjectName, int] = {}
    for index, deletion in enumerate(deletions):
        first.setdefault(deletion.target, index)
    statuses: dict[int, int] = {}
    failures_left = settings.bulk_delete_failure_count_max - len(tally.errors)

    async def delete(index: int) -> None:
        nonlocal failures_left
        if failures_left > 0:
            status = statuses[index] = await _delete_one(service, call, deletions[index])
            failures_left -= status >= 300 and status != 404

    await for_each(first.values(), delete, settings.bulk_delete_concurrency)
    for index, deletion in enumerate(deletions):
        status = statuses.get(first[deletion.target])
        if status is None:
            continue
        if status < 300 and index in statuses:
            tally.deleted += 1
        elif status < 300 or status == 404:
            tally.missing += 1
        elif len(tally.errors) < settings.bulk_delete_failure_count_max:
            tally.errors.append((quote_name(deletion.path), status_line(status)))
            tally.unavailable |= status >= 500


async def _delete_one(service: Service, call: Call, deletion: Deletion) -> int:
    """The status of one DELETE."""
    _, container, name = deletion.target
    if not container:
        return 403
    if len(container) > service.settings.container_name_bytes_max or len(name) > service.settings.object_name_bytes_max:
        return 404
    try:
        check_utf8(deletion.path)
        return (
            await subrequest(service, call, "DELETE", deletion.target, deletion.headers, deletion.parameters)
        ).status
    except Exception as error:
        known = translated(error)
        if known is None:
            raise
        return known.status


async def delete_all(service: Service, call: Call, names: Sequence[ObjectName]) -> Tally:
    """`delete_each` for names. Kept for programs that import it."""
    tally = Tally()
    deletions = [Deletion(b"/" + name.container + (b"/" + name.name if name.name else b""), name) for name in names]
    await delete_each(service, call, deletions, tally)
    return tally


def outcome(service: Service, call: Call, tally: Tally) -> Response:
    """The summary of a deletion that has ended."""
    if len(tally.errors) >= service.settings.bulk_delete_failure_count_max:
        return summary(call, tally, status_line(400), "Max delete failures exceeded")
    if tally.errors:
        return summary(call, tally, status_line(502 if tally.unavailable else 400))
    if not (tally.deleted or tally.missing):
        return summary(call, tally, status_line(400), "Invalid bulk delete.")
    return summary(call, tally, status_line(200))


async def summarized(service: Service, call: Call, work: Callable[[], Awaitable[Response]]) -> Response:
    """The summary of a deletion that may take long: white space comes before it."""

    def failure(error: Exception) -> bytes:
        known = late_error(call, error)
        body = summary(call, Tally(), status_line(known.status), known.message).body
        assert isinstance(body, bytes)
        return body

    return await with_white_space(service, summary_format(call), work, failure)


def summary(call: Call, tally: Tally, status: str, message: str = "", *, upload: bool = False) -> Response:
    """The answer that says what became of many names. A refused manifest (`upload`) is a 400 with the errors alone."""
    media_type = summary_format(call)
    if upload:
        return Response(
            400, summary_headers(media_type or TEXT), summary_document(media_type, {}, tally.errors, "upload")
        )
    fields = {
        "Response Status": status,
        "Response Body": message,
        "Number Deleted": tally.deleted,
        "Number Not Found": tally.missing,
    }
    return Response(200, summary_headers(media_type), summary_document(media_type, fields, tally.errors, "delete"))
