"""Sizes in options, in powers of 1024."""

from __future__ import annotations

from typing import Any, Final

import click

from ringstead.settings.sizes import Base, parse_size


class BinarySize(click.ParamType[int]):
    """A size as people write it: 512M, 20G, 1.5T; in powers of 1024. A bare number is bytes."""

    name = "size"

    def __init__(self, *, unlimited: bool = False) -> None:
        self._unlimited = unlimited

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        if self._unlimited and str(value).strip() == "-1":
            return -1
        size = parse_size(str(value), Base.BINARY)
        if size is None:
            self.fail(f"{value!r} is not a size: write 512M, 20G or 1.5T", param, ctx)
        return int(size)


SIZE: Final = BinarySize()
LIMIT: Final = BinarySize(unlimited=True)
"""The most that something may be: a size, or -1 for no limit."""
