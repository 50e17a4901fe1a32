"""Marks the parts of answers that are plain JSON already.

The controller's socket sends a `JsonValue` as it is. Converting it item by item would take ten times as long as
encoding it. It is a NewType, because cattrs drops the marks of `Annotated` from the fields of dataclasses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NewType, TypeAlias

if TYPE_CHECKING:
    JsonValue: TypeAlias = Any
else:
    JsonValue = NewType("JsonValue", Any)
