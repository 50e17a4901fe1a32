"""Numbers with their nouns, for messages."""

from __future__ import annotations


def count_text(count: int, noun: str) -> str:
    """Write a count with its noun: `1 partition`, `1,200 partitions`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
