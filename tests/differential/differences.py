"""The intentional differences from Swift: the rows of that section of docs/reference/swift.md."""

from __future__ import annotations

from functools import cache
from pathlib import Path

MANUAL = Path(__file__).parents[2] / "docs/reference/swift.md"


@cache
def subjects() -> list[str]:
    """The first column of its tables."""
    section = MANUAL.read_text().partition("\n## Differences from Swift\n")[2].partition("\n## ")[0]
    return [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("| ")]


def is_documented(subject: str) -> bool:
    return subject in subjects()
