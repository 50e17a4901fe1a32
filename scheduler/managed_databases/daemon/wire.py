"""Calls and answers as JSON. The classes of `guest_protocol` are the schema."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, is_dataclass
from functools import cache
from types import UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.guest_protocol import GuestCall

T = TypeVar("T")
VERBS: Final = {verb.__name__: verb for verb in GuestCall.__subclasses__()}
_fields: Final = cache(get_type_hints)


def respond(given: bytes, handle: Callable[[GuestCall[Any]], object]) -> bytes:
    try:
        try:
            fields = json.loads(given)
            call = decode(VERBS[fields["verb"]], fields)
        except (ValueError, TypeError, KeyError) as error:
            raise GuestError(f"this image does not understand the call: {error}", "invalid") from None
        return encode({"answer": handle(call)})
    except GuestError as error:
        return encode({"error": str(error), "kind": error.kind})
    except OSError as error:
        return encode({"error": str(error), "kind": "unavailable"})


def encode(value: object) -> bytes:
    return json.dumps(value, default=asdict).encode()


def decode(kind: type[T], value: object) -> T:
    """Ignores unknown fields. Raises TypeError or ValueError, whose text quotes no secret."""
    decoded: T = _decode(kind, value)
    return decoded


def _decode(kind: Any, value: object) -> Any:
    origin, parts = get_origin(kind), get_args(kind)
    if origin is UnionType:
        return None if value is None else _decode(parts[0], value)
    if origin is tuple and isinstance(value, list):
        return tuple(_decode(parts[0], each) for each in value)
    if origin is dict and isinstance(value, dict):
        return {name: _decode(parts[1], each) for name, each in value.items()}
    if isinstance(kind, type):
        if is_dataclass(kind) and isinstance(value, dict):
            return kind(**{name: _decode(each, value[name]) for name, each in _fields(kind).items() if name in value})
        if isinstance(value, str) and issubclass(kind, str):
            if b"\0" in value.encode():
                raise ValueError("a text has a null character")
            return kind(value)
        if type(value) is kind or (kind is float and type(value) is int):
            return value
    raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
