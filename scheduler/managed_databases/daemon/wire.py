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
    """Decode a call, pass it to `handle`, and return the answer or the error as JSON."""
    try:
        call = _decode_call(given)
        return encode({"answer": handle(call)})
    except GuestError as error:
        return encode({"error": str(error), "kind": error.kind})
    except OSError as error:
        return encode({"error": str(error), "kind": "unavailable"})


def _decode_call(given: bytes) -> GuestCall[Any]:
    """Return the call in this JSON. Raises GuestError if it is malformed, or its verb is unknown."""
    try:
        fields = json.loads(given)
        return decode(VERBS[fields["verb"]], fields)
    except (ValueError, TypeError, KeyError) as error:
        raise GuestError(f"this image does not understand the call: {error}", "invalid") from None


def encode(value: object) -> bytes:
    """Return a value as JSON, with dataclasses as objects."""
    return json.dumps(value, default=asdict).encode()


def decode(kind: type[T], value: object) -> T:
    """Build a value of this type from parsed JSON, and ignore unknown fields.

    Raises TypeError or ValueError, whose text quotes no secret.
    """
    decoded: T = _decode(kind, value)
    return decoded


def _decode(kind: Any, value: object) -> Any:
    """Do the work of `decode`, for any annotation that the protocol uses."""
    origin = get_origin(kind)
    parts = get_args(kind)
    if origin is UnionType:
        return None if value is None else _decode(parts[0], value)
    if origin is tuple and isinstance(value, list):
        return tuple(_decode(parts[0], each) for each in value)
    if origin is dict and isinstance(value, dict):
        return {name: _decode(parts[1], each) for name, each in value.items()}
    if isinstance(kind, type):
        if is_dataclass(kind) and isinstance(value, dict):
            fields = {name: _decode(each, value[name]) for name, each in _fields(kind).items() if name in value}
            return kind(**fields)
        if isinstance(value, str) and issubclass(kind, str):
            if b"\0" in value.encode():
                raise ValueError("a text has a null character")
            return kind(value)
        is_whole_float = kind is float and type(value) is int
        if type(value) is kind or is_whole_float:
            return value
    raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
