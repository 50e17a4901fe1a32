"""Marks the parts of answers that are plain JSON already."""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias

JsonValue: TypeAlias = Annotated[Any, "JSON"]
"""The controller's socket sends it as it is. Converting it item by item would take ten times as long as encoding it."""
