"""How commands print: tables for people, sizes and times in words, and the reverse for options."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

import click

from old_imports import renamed_in
from ringstead.settings.figures import duration_text as duration_text
from ringstead.settings.sizes import Base, parse_size
from ringstead.settings.sizes import decimal_size_text as decimal_size_text
from scheduler.public_names import zone_label

__getattr__ = renamed_in(__name__)

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
size_text = decimal_size_text
"""Its released name."""


class SizeType(click.ParamType[float]):
    """An option like `120T`, `1.5TiB` or `100MB/s` (`1Gbit/s`), as bytes. Units without `i` count in powers of 1000."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        size = parse_size(str(value), Base.DECIMAL)
        if not size:
            self.fail(f"{value!r} is not a size: write 120T, 1.5TiB or 100MB/s", param, ctx)
        return size


def count_text(count: int, noun: str) -> str:
    """`1 partition`, `2 partitions`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def print_table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, left: Sequence[str] = ()) -> None:
    """Print a table with upper-case headers. Columns named in `left` are aligned to the left.

    A cell may have several lines, or be a pair of text and colour. No cell is cut off. Rich's tables look the same, but
    take seconds for a thousand rows.
    """
    headers = [
        (" ".join(w if w.endswith("iB") or w == "h" else w.upper() for w in c.split(" ")), "bold") for c in columns
    ]
    lines = [line for row in (headers, *rows) for line in zip_longest(*map(_cell_lines, row), fillvalue=("", ""))]
    widths = [max(_width(text) for text, _ in cells) for cells in zip_longest(*lines, fillvalue=("", ""))]
    printed = []
    for line in lines:
        cells = []
        for column, width, (text, style) in zip(columns, widths, line, strict=False):
            padding, styled = " " * (width - _width(text)), _styled(text, style)
            cells.append(styled + padding if column in left else padding + styled)
        printed.append("  ".join(cells).rstrip())
    click.echo("\n".join(printed))


def safe_text(text: str, style: str = "") -> str:
    """Control characters are shown as escapes, so that no name can steer the terminal."""
    return _styled(_CONTROL.sub(lambda found: ascii(found[0])[1:-1], text), style)


def _cell_lines(cell: object) -> list[tuple[str, str]]:
    text, style = cell if isinstance(cell, tuple) else (str(cell), "")
    return [(safe_text(line), style) for line in text.split("\n")]


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _styled(text: str, style: str) -> str:
    if not style or not sys.stdout.isatty() or os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb":
        return text
    return click.style(text, bold=True) if style == "bold" else click.style(text, fg=style)


def zone_text(text: str) -> str:
    """Zones as people see them everywhere: `z2` in region 1, else `r3z2`. Several may be joined by commas."""
    return ",".join(map(zone_label, text.split(",")))


def balance_cell(balance: float, within: float = 1.0) -> tuple[str, str]:
    """A balance with the colour of its sign: what is too full and what is too empty stand out."""
    style = "red" if balance > within else "cyan" if balance < -within else "green"
    return f"{balance:+.2f}", style
