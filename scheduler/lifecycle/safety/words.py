"""The answers to "does it survive its host?" that commands and the console share."""

from __future__ import annotations

from typing import Final

ANSWERS: Final = {True: "yes", False: "no", None: "unknown"}


def storage_answer(*, copies: int, shared: bool, is_store: bool) -> str:
    """For the disks on an SR."""
    if copies > 1:
        return f"yes ({copies} copies)"
    return "yes" if shared else "no (also holds ring copies)" if is_store else "no"
