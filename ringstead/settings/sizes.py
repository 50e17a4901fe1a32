"""Sizes in bytes, read from text and printed.

Problem: `1TB` is 2^40 bytes to someone who sizes a disk or memory, and 10^12 to someone who plans a transfer. Released
options use both meanings, and scripts depend on them.

Idea: one parser, whose caller must say which `Base` a unit without `i` has. `1TiB` is 2^40 bytes in both. Each printer
writes what the parser reads back in the base that the printer names.
"""

from __future__ import annotations

import math
import re
from enum import IntEnum
from typing import Final


class Base(IntEnum):
    """The factor between k, M, G and T in a unit without `i`."""

    BINARY = 1024
    """The base for memory, disks and quotas."""
    DECIMAL = 1000
    """The base for rates, and for the amounts of data that they move."""


_PREFIXES: Final = ("", "K", "M", "G", "T", "P", "E")
_NUMBER: Final = r"(?P<number>[0-9]+(?:\.[0-9]+)?)\s*"
_PATTERNS: Final = {
    Base.BINARY: re.compile(_NUMBER + r"(?P<prefix>[KMGTPE]?)(?P<i>i?)(?P<unit>B?)", re.IGNORECASE | re.ASCII),
    # Case matters in a rate: `50Mb/s` usually means bits, so it is refused instead of being read as eight times as much.
    Base.DECIMAL: re.compile(_NUMBER + r"(?P<prefix>[kKMGTPE]?)(?P<i>i?)(?P<unit>B?|bit)(?:/s|ps)?"),
}


def parse_size(text: str, base: Base) -> float | None:
    """The bytes in `512M`, `1.5 TiB` or `20GB`; None if it is no size. A bare number is bytes.

    `Base.DECIMAL` also reads rates, such as `100MB/s` and `1Gbit/s`, as bytes a second.
    """
    match = _PATTERNS[base].fullmatch(text.strip())
    if match is None:
        return None
    factor = Base.BINARY if match["i"] else base
    size = float(match["number"]) * float(factor ** _PREFIXES.index(match["prefix"].upper()))
    if not math.isfinite(size):
        return None
    return size / 8 if match["unit"] == "bit" else size


def size_text(size_bytes: float) -> str:
    """`1.5 GiB`, which means the same in both bases."""
    size, prefix = _scaled(size_bytes, Base.BINARY, below=1024)
    return f"{size:.1f} {prefix}iB" if prefix else f"{size:.0f} B"


def decimal_size_text(size_bytes: float) -> str:
    """`1.23 TB`, in `Base.DECIMAL`."""
    size, prefix = _scaled(size_bytes, Base.DECIMAL, below=999.5)  # more would be rounded to `1e+03`
    return f"{size:.3g} {prefix.replace('K', 'k')}B" if prefix else f"{size:.0f} B"


def short_size_text(size_bytes: int) -> str:
    """`20G` or `512M`, in `Base.BINARY`, as people type it into an option. Less than 1M is a bare number."""
    if size_bytes < 1 << 20:
        return str(size_bytes)
    size, prefix = _scaled(size_bytes, Base.BINARY, below=1024)
    return f"{size:.4g}{prefix}"


def exact_size(size_bytes: int | None) -> str:
    """`1536 MiB`: never rounded, for a form field that is read back. Empty for None."""
    if size_bytes is None:
        return ""
    power = next(power for power in (4, 3, 2, 1, 0) if size_bytes % 1024**power == 0)
    return f"{size_bytes // 1024**power} {_PREFIXES[power]}iB" if power else f"{size_bytes} B"


def _scaled(size: float, base: Base, *, below: float) -> tuple[float, str]:
    """The size in the first unit in which it is below the limit, and that unit's prefix."""
    for prefix in _PREFIXES[:-1]:
        if abs(size) < below:
            return size, prefix
        size /= base
    return size, _PREFIXES[-1]
