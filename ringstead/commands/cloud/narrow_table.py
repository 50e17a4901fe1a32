"""Tables that fit the terminal by leaving out their least important columns. No cell is cut, and a pipe gets all."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence

from ringstead.commands.output import print_table
from ringstead.commands.output import terminal_width as terminal_width


def wrapped(text: str) -> str:
    width = terminal_width()
    return textwrap.fill(text, width, subsequent_indent="  ", break_on_hyphens=False) if width else text


def narrow_table(
    headings: Sequence[str], rows: Sequence[Sequence[object]], optional: Sequence[str], *, right: Sequence[str] = ()
) -> None:
    """A list in a cell has commas. The first of the `optional` columns is left out first."""
    print_table(headings, rows, right=right, optional=optional)
