"""The words about safety that commands and the console share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

NAMES_MAX: Final = 4
ANSWERS: Final = {True: "yes", False: "no", None: "unknown"}


def storage_answer(*, copies: int, shared: bool, is_store: bool) -> str:
    if copies > 1:
        return f"yes ({copies} copies)"
    return "yes" if shared else "no (also holds ring copies)" if is_store else "no"


def listed(names: Sequence[str], word: str = "and") -> str:
    """`a`, `a and b`, `a, b, c and 5 more`."""
    shown = [*names[: NAMES_MAX - 1], f"{len(names) - NAMES_MAX + 1:,} more"] if names[NAMES_MAX:] else names
    return f" {word} ".join(filter(None, (", ".join(shown[:-1]), *shown[-1:])))


def named(noun: str, names: Sequence[str], singular: str = "", plural: str = "") -> str:
    """`server a is`, `servers a and b are`."""
    return (f"{noun} {names[0]} {singular}" if len(names) == 1 else f"{noun}s {listed(names)} {plural}").rstrip()
