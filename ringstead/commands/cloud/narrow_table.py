"""Tables that fit the terminal by leaving out their least important columns. No cell is cut, and a pipe gets all."""

from __future__ import annotations

import shutil
import sys
import textwrap
from collections.abc import Sequence
from typing import Final

import click

from ringstead.commands.cloud.printing import table

_GAP: Final = 2


def terminal_width() -> int:
    """0 if the output goes to no terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else 0


def wrapped(text: str) -> str:
    width = terminal_width()
    return textwrap.fill(text, width, subsequent_indent="  ", break_on_hyphens=False) if width else text


def narrow_table(
    headings: Sequence[str], rows: Sequence[Sequence[object]], optional: Sequence[str], *, right: Sequence[str] = ()
) -> None:
    """A list in a cell has commas. The first of the `optional` columns is left out first."""
    if not (optional and (width := terminal_width())):  # scripts count on all columns, and on one line for each row
        table(headings, rows, right=right)
        return
    from rich.cells import cell_len

    columns = {name: [str(row[index]).replace(", ", "\n") for row in rows] for index, name in enumerate(headings)}
    widths = {
        name: max(cell_len(line) for cell in (name, *cells) for line in cell.split("\n")) + _GAP
        for name, cells in columns.items()
    }
    room = width + _GAP - sum(size for name, size in widths.items() if name not in optional)
    left_out = []
    for name in reversed(optional):
        if widths[name] <= room:
            room -= widths[name]
        else:
            left_out.append(name)
    shown = [name for name in columns if name not in left_out]
    table(shown, list(zip(*(columns[name] for name in shown), strict=True)), right=right)
    if missing := [name for name in columns if name in left_out and any(columns[name])]:
        click.echo(f"No room for {', '.join(missing)}; --json has all.", err=True)
