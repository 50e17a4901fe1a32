"""Filters, sorts and pages a table. Pure.

The browser gets one page of rows, so its work does not grow with the list. Rejected: sending all rows and drawing only the
visible ones. Every live update would carry them all, and screen readers and the browser's search miss undrawn rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.view import Button, Cell, Meter, Size, Table, Time

PAGE_ROWS: Final = 50
_DIGITS: Final = re.compile(r"[0-9]+")


@dataclass(frozen=True, slots=True)
class Window:
    """The rows that are shown: `items` begin at index `start` of the `count` that match."""

    items: Sequence[Any]
    count: int
    start: int = 0
    page: int = 1


def window(table: Table[Any], inputs: Inputs) -> Window:
    """The page that the query asks for; the last one if the list has become shorter."""
    items = table.items
    if table.marker is not None:
        return Window(items, len(items))
    if words := set(inputs.text(f"{table.name}q", "").casefold().split()):
        lines = (" ".join([text_of(cell(item)) for cell in table.columns.values()]).casefold() for item in items)
        items = [item for item, line in zip(items, lines, strict=True) if all(word in line for word in words)]
    order = inputs.text(f"{table.name}sort", "")
    if column := table.columns.get(order.removeprefix("-")):
        items = sorted(items, key=lambda item: _rank(column(item)), reverse=order.startswith("-"))
    page = min(inputs.integer(f"{table.name}page", 1, least=1), max(1, -(-len(items) // PAGE_ROWS)))
    start = (page - 1) * PAGE_ROWS
    return Window(items[start : start + PAGE_ROWS], len(items), start, page)


def text_of(cell: Cell) -> str:
    if isinstance(cell, str | int | float):
        return str(cell)
    if isinstance(cell, tuple):
        return " ".join(map(text_of, cell))
    return "" if isinstance(cell, Size | Time | Button) else cell.text


def natural(text: str) -> str:
    """A sort key by which web-2 comes before web-10."""
    return _DIGITS.sub(lambda digits: digits[0].zfill(20), text.casefold())


def _rank(cell: Cell) -> tuple[float, str]:
    """Figures by value, and text in natural order."""
    match cell:
        case int() | float():
            return cell, ""
        case Size(value) | Time(value) | Meter(value):
            return value, ""
        case _:
            return -1, natural(text_of(cell))
