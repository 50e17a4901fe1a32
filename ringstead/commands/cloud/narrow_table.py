"""Tables that fit the terminal by leaving out their least important columns. No cell is cut, and `--json` has all."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Mapping, Sequence
from typing import Final

import click

from ringstead.commands.cloud.client import table

WIDTH: Final = 80
"""Of output that goes to no terminal."""


def width() -> int:
    """How long a line may be."""
    return shutil.get_terminal_size((WIDTH, 0)).columns if sys.stdout.isatty() else WIDTH


def narrow_table(columns: Mapping[str, Sequence[str]], optional: Sequence[str], *, right: Sequence[str] = ()) -> None:
    """`columns` has the cells under each heading; a cell may have several lines. The first of `optional` goes first."""
    from rich.cells import cell_len

    gap = 3 if sys.stdout.isatty() else 2
    widths = {
        name: max(cell_len(line) for cell in (name, *cells) for line in cell.split("\n")) + gap
        for name, cells in columns.items()
    }
    room = width() + gap - sum(size for name, size in widths.items() if name not in optional)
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
