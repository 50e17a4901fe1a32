"""Attributes that clients invent, such as a user's `department`. Pure.

Keystone stores them on most entities and shows them again. They are notes, and give no right. An entity keeps them as JSON
text in its field `attributes`, which is stored only while it is in use, because release 0.3 takes it for damage.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar

import orjson

from proxy.identity.users import InvalidUser

T = TypeVar("T")
BYTES_MAX: Final = 4096
"""For one entity. A user's are read at each login, and the others share the registry."""
DEPTH_MAX: Final = 16


def shown(attributes: str) -> dict[str, Any]:
    """The attributes of that text, by name."""
    found: dict[str, Any] = orjson.loads(attributes or "{}")
    return found


def merged(attributes: str, changes: Mapping[str, Any]) -> str:
    """The text after these changes, in which None removes an attribute. Raises InvalidUser."""
    kept = {name: value for name, value in {**shown(attributes), **changes}.items() if value is not None}
    if _is_deeper(kept, DEPTH_MAX) or len(data := orjson.dumps(kept)) > BYTES_MAX:
        raise InvalidUser(
            f"extra attributes take at most {BYTES_MAX} bytes as JSON, in {DEPTH_MAX} levels; remove some"
        )
    return data.decode() if kept else ""


def with_changes(entity: T, changes: Mapping[str, Any]) -> T:
    """`replace`, except that the mapping `attributes` is merged into the entity's. Raises InvalidUser."""
    old: Any = entity
    new: T = replace(old, **{**changes, "attributes": merged(old.attributes, changes.get("attributes", {}))})
    return new


def _is_deeper(value: object, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    return not levels or any(
        _is_deeper(one, levels - 1) for one in (value.values() if isinstance(value, dict) else value)
    )
