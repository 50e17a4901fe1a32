"""How commands print: tables for people, sizes and times in words, and the reverse for options."""

from __future__ import annotations

import os
import re
import shutil
import sys
import textwrap
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

import click

from old_imports import renamed_in
from ringstead.settings.figures import duration_text as duration_text
from ringstead.settings.sizes import Base, parse_size
from ringstead.settings.sizes import decimal_size_text as decimal_size_text
from ringstead_common.control_characters import UNICODE_CONTROLS, replace_control
from ringstead_common.counts import count_text as count_text
from scheduler.formats.public_names import zone_label

__getattr__ = renamed_in(__name__)


_COLUMN_GAP = "  "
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


def print_table(
    columns: Sequence[str],
    rows: Sequence[Sequence[object]],
    *,
    left: Sequence[str] = (),
    right: Sequence[str] | None = None,
    optional: Sequence[str] = (),
) -> None:
    """Print a table with upper-case headers. A cell may have several lines, or be a pair of text and colour.

    left       the columns that are aligned to the left; the others are numbers
    right      instead of `left`: the columns that are numbers; the others are aligned to the left
    optional   the columns that a narrow terminal leaves out, the least important first. A pipe gets all columns

    No cell is cut off. Rich's tables look the same, but take seconds for a thousand rows.
    """
    if right is not None:
        left = [column for column in columns if column not in right]
    if optional and terminal_width():
        _print_narrow_table(columns, rows, left, optional)
    else:  # scripts count on all columns, and on one line for each row
        _print_aligned(columns, rows, left)


def _print_narrow_table(
    columns: Sequence[str], rows: Sequence[Sequence[object]], left: Sequence[str], optional: Sequence[str]
) -> None:
    """Print the columns that fit the terminal, and name the others. A cell with commas gets a line for each item."""
    cells: dict[str, list[str]] = {}
    widths: dict[str, int] = {}
    for index, column in enumerate(columns):
        cells[column] = [str(row[index]).replace(", ", "\n") for row in rows]
        lines = "\n".join([column, *cells[column]]).split("\n")
        widths[column] = max(map(_width, lines)) + len(_COLUMN_GAP)

    required_width = sum(width for column, width in widths.items() if column not in optional)
    room = terminal_width() + len(_COLUMN_GAP) - required_width
    left_out = []
    for column in reversed(optional):
        if widths[column] <= room:
            room -= widths[column]
        else:
            left_out.append(column)

    shown = [column for column in cells if column not in left_out]
    shown_rows = zip(*(cells[column] for column in shown), strict=True)
    _print_aligned(shown, list(shown_rows), left)
    missing = [column for column in cells if column in left_out and any(cells[column])]
    if missing:
        click.echo(f"No room for {', '.join(missing)}; --json has all.", err=True)


def _print_aligned(columns: Sequence[str], rows: Sequence[Sequence[object]], left: Sequence[str]) -> None:
    """Print the headers and rows, with each column padded to its widest cell."""
    empty = ("", "")
    headers = [(_header_text(column), "bold") for column in columns]
    lines: list[Sequence[tuple[str, str]]] = []
    for row in (headers, *rows):
        lines.extend(zip_longest(*map(_cell_lines, row), fillvalue=empty))
    widths = [max(_width(text) for text, _ in cells) for cells in zip_longest(*lines, fillvalue=empty)]
    printed = []
    for line in lines:
        cells = []
        for column, width, (text, style) in zip(columns, widths, line, strict=False):
            padding = " " * (width - _width(text))
            styled = _styled(text, style)
            cells.append(styled + padding if column in left else padding + styled)
        printed.append(_COLUMN_GAP.join(cells).rstrip())
    click.echo("\n".join(printed))


def _header_text(column: str) -> str:
    """Return a column's name in upper case, except for units such as `GiB` and `h`."""
    words = [word if word.endswith("iB") or word == "h" else word.upper() for word in column.split(" ")]
    return " ".join(words)


def terminal_width() -> int:
    """Return the number of columns of standard output's terminal, or 0 if it goes to no terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else 0


def wrapped(text: str) -> str:
    """Return a line wrapped for the terminal, with its further lines indented. For a pipe it stays as it is."""
    width = terminal_width()
    if not width:
        return text
    return textwrap.fill(text, width, subsequent_indent="  ", break_on_hyphens=False)


def wrap_after_label(text: str, indent: int) -> str:
    """Return text with control characters escaped, wrapped for a terminal on which it starts at column `indent`.

    A command between backticks stays on one line, so that it can be pasted.
    """
    text = safe_text(text)
    room = terminal_width() - indent
    if room <= 0:
        return text
    joined = re.sub("`[^`]*`", lambda found: found[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(joined, room, break_long_words=False, break_on_hyphens=False)
    line_break = "\n" + " " * indent
    return line_break.join(lines).replace("\0", " ")


def print_note(text: str, label: str = "note") -> None:
    """Print `LABEL: TEXT` on standard error, wrapped for a terminal and with control characters escaped."""
    click.echo(f"{safe_text(label)}: {wrap_after_label(text, len(label) + 2)}", err=True)


def safe_text(text: str, style: str = "") -> str:
    """Return text with its control characters as escapes, so that no name can steer the terminal.

    `style` is a colour or `bold`. It is applied only on a terminal.
    """
    if not text.isprintable():  # tables call this for each cell
        text = replace_control(text, UNICODE_CONTROLS, lambda character: ascii(character)[1:-1])
    return _styled(text, style)


def _cell_lines(cell: object) -> list[tuple[str, str]]:
    """Split a cell into its lines, each escaped and paired with the cell's colour."""
    text, style = cell if isinstance(cell, tuple) else (str(cell), "")
    return [(safe_text(line), style) for line in text.split("\n")]


def _width(text: str) -> int:
    """Return how many terminal columns a text takes."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _styled(text: str, style: str) -> str:
    """Return text in a colour or `bold`, or unchanged where standard output shows no colours."""
    if not style or not sys.stdout.isatty() or os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb":
        return text
    return click.style(text, bold=True) if style == "bold" else click.style(text, fg=style)


def zone_text(text: str) -> str:
    """Return zones as people see them everywhere: `z2` in region 1, else `r3z2`. Several may be joined by commas."""
    return ",".join(map(zone_label, text.split(",")))


def balance_cell(balance: float, within: float = 1.0) -> tuple[str, str]:
    """Return a table's cell for a device's balance: red above `within`, cyan below `-within`, otherwise green."""
    if balance > within:
        colour = "red"
    elif balance < -within:
        colour = "cyan"
    else:
        colour = "green"
    return f"{balance:+.2f}", colour
