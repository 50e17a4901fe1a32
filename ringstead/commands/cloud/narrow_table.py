"""Tables that fit the terminal by leaving out their least important columns. No cell is cut, and a pipe gets all."""

from __future__ import annotations

from collections.abc import Sequence

from ringstead.commands.output import print_table
from ringstead.commands.output import terminal_width as terminal_width
from ringstead.commands.output import wrapped as wrapped


def narrow_table(
    headings: Sequence[str], rows: Sequence[Sequence[object]], optional: Sequence[str], *, right: Sequence[str] = ()
) -> None:
    """A list in a cell has commas. The first of the `optional` columns is left out first."""
    print_table(headings, rows, right=right, optional=optional)
