"""Writes a request as the message that `wire.py` reads.

It goes by the values, not by the annotations, so a command imports neither cattrs nor the types of unused fields. For the
same reason a field may hold its value's JSON in place of the value.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import MISSING, Field, fields, is_dataclass
from enum import Enum
from typing import Any, Final

from scheduler.requests.base import Request

OPERATION: Final = "request"
"""The socket's one operation for all request classes."""


def encode_request(request: Request[Any]) -> dict[str, Any]:
    """Return a request as the arguments of OPERATION. Fields at their default are left out."""
    return {"type": type(request).__name__, "fields": _encoded(request)}


def _encoded(value: object) -> object:
    """Return a value as JSON: dataclasses without their default fields, bytes in base64, enums as their values."""
    if isinstance(value, Mapping):
        return {_encoded(key): _encoded(each) for key, each in value.items()}
    if is_dataclass(value):
        given = ((each, getattr(value, each.name)) for each in fields(value) if each.init)
        return {each.name: _encoded(part) for each, part in given if part != _default(each)}
    if isinstance(value, tuple | list | set | frozenset):
        return [_encoded(each) for each in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return value.value if isinstance(value, Enum) else value


def _default(field: Field[object]) -> object:
    return field.default if field.default_factory is MISSING else field.default_factory()
