"""Turns a valid request to an API into those that have one field at its limit.

A handler states a field's limit where it reads it, with `Fields`. So the valid request is sent once, while every read is
noted. That also finds the optional fields which it does not have. Lists and objects that a handler reads by other means
are found in the request itself.

Nothing is stored meanwhile, so the caller can go on with the valid request. `test_service.py` measures what is stored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import orjson
import pytest
from starlette.datastructures import QueryParams

from proxy.audit.log import AuditLog
from proxy.identity.passwords import FailureLimiter
from proxy.store.model import Unavailable
from proxy.store.records.stored import StoredRecords
from ringstead.api.core.call import BODY_BYTES_MAX
from ringstead.api.core.fields import ITEMS_MAX, TEXT_CHARS_MAX, Fields
from ringstead.api.core.json_bodies import VALUES_MAX
from scheduler.errors import ErrorKind, ServiceError
from scheduler.service.service import CloudService
from tests.request_limits import largest

ROOM_BYTES = BODY_BYTES_MAX - 20_000
"""What a body has for its large field."""
QUERY_BYTES = 15_000
"""What a request line has for it."""
Path = tuple[str | int, ...]


@dataclass(frozen=True)
class Read:
    """A field that a handler has asked for. `kind` is the method of `Fields`."""

    path: Path
    kind: str
    chars_max: int = TEXT_CHARS_MAX
    in_query: bool = False

    def __str__(self) -> str:
        return "?" * self.in_query + ".".join(map(str, self.path))


@contextmanager
def nothing_stored() -> Iterator[None]:
    """Refuse each change at the point where it would begin. Wrong passwords lock nobody out."""
    ask = CloudService.ask

    async def only_read(service, caller, request, **more):
        if not request.is_read and "guard" not in more:  # stacks and databases go on
            raise ServiceError(ErrorKind.UNAVAILABLE, "not stored")
        return await ask(service, caller, request, **more)

    async def refuse(*_, **__):
        raise Unavailable("not stored")

    async def drop(*_):
        pass

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CloudService, "ask", only_read)
        patch.setattr(StoredRecords, "change", refuse)
        patch.setattr(StoredRecords, "replace", refuse)
        patch.setattr(AuditLog, "record", drop)
        attempt = FailureLimiter.attempt
        patch.setattr(FailureLimiter, "attempt", lambda limiter, name, _: attempt(limiter, name, None))
        yield


@contextmanager
def noted_reads() -> Iterator[dict[Read, None]]:
    """The fields that handlers read during the block, in their order."""
    reads: dict[Read, None] = {}

    def noting(kind: str):
        method = getattr(Fields, kind)

        def note(fields: Fields, name: str, *arguments: Any, **options: Any) -> Any:
            words = re.findall(r"[^.\[\]]+", fields._prefix)
            path = (*(int(word) if word.isdecimal() else word for word in words), name)
            if not any(isinstance(step, int) and step for step in path):
                in_query = isinstance(fields.values, QueryParams)
                reads[Read(path, kind, options.get("chars_max", TEXT_CHARS_MAX), in_query)] = None
            return method(fields, name, *arguments, **options)

        return note

    with pytest.MonkeyPatch.context() as patch:
        for kind in ("text", "texts", "text_map", "part", "parts"):
            patch.setattr(Fields, kind, noting(kind))
        yield reads


def present_fields(value: Any, path: Path = ()) -> Iterator[Read]:
    """The texts, lists and objects of a body. Their limit is that of the body."""
    if isinstance(value, str):
        yield Read(path, "text", ROOM_BYTES)
    elif isinstance(value, list):
        yield Read(path, "texts" if all(isinstance(each, str) for each in value) else "parts")
        if value and not isinstance(value[0], str):
            yield from present_fields(value[0], (*path, 0))
    elif isinstance(value, dict):
        yield Read(path, "part")
        for name, each in value.items():
            yield from present_fields(each, (*path, name))


def large_values(read: Read, present: Any, size: int) -> list[Any]:
    """Values of the field with this many characters or items, as far as a body can hold them."""
    name = str(read.path[-1]) if read.path else ""
    if read.kind == "text":
        return [text[: size * ROOM_BYTES // max(ROOM_BYTES, len(orjson.dumps(text)))] for text in largest.texts(size)]
    items = [largest.item(name, number) for number in range(size)]
    if read.kind in ("part", "text_map"):
        return [dict(zip(items[len(present or ()) :], items, strict=False)) | dict(present or {})]
    example = present[0] if isinstance(present, list) and present else {} if read.kind == "parts" else "a"
    repeated = [example] * min(size, copies_max(example))
    return [repeated] if read.kind == "parts" else [items, repeated]


def copies_max(value: Any) -> int:
    """How often a body can hold the value."""
    text = orjson.dumps(value)
    return min(ROOM_BYTES // (len(text) + 1), (VALUES_MAX - 100) // (sum(map(text.count, b",[{")) + 1))


def repeated_outside(body: Any, path: Path) -> Any:
    """The body in which the outermost list on the path has its first item as often as possible."""
    outer = path[: path.index(0)]
    first = value_at(body, outer)[0]
    return with_value(body, outer, [first] * min(ITEMS_MAX, copies_max(first)))


def first_size(read: Read) -> int:
    return min(read.chars_max, ROOM_BYTES) if read.kind == "text" else ITEMS_MAX


def value_at(body: Any, path: Path) -> Any:
    try:
        return value_at(body[path[0]], path[1:]) if path else body
    except (LookupError, TypeError):
        return None


def with_value(body: Any, path: Path, value: Any) -> Any:
    """A copy of the body with this value. Missing lists and objects on the way are added."""
    if not path:
        return value
    inner = with_value(value_at(body, path[:1]), path[1:], value)
    if isinstance(path[0], int):
        return [inner, *(body[1:] if isinstance(body, list) else ())]
    return {**(body if isinstance(body, dict) else {}), path[0]: inner}
