"""What an import says beside its counts: what was translated, what differs, and what will fail.

Invariant: whatever the old server serves and Ringstead does not is a failure or a warning, unless an option accepts it.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Level(StrEnum):
    """How a remark's line begins."""

    NOTE = "note"
    """Applications keep working."""
    WARNING = "warning"
    FAILS = "will fail"


class Topic(StrEnum):
    """A difference that the import cannot resolve. `--accept` says that the operator has seen to it."""

    CORS = "cors"
    HIDDEN_KEYS = "hidden-keys"
    USERS = "users"
    VERSION_IDS = "version-ids"
    ETAGS = "etags"
    TIMES = "times"


@dataclass(frozen=True)
class Remark:
    """One line about a bucket."""

    level: Level
    text: str
    topic: Topic | None = None


def warning(text: str, topic: Topic | None = None) -> Remark:
    """Something that may break an application."""
    return Remark(Level.WARNING, text, topic)
