"""Whether release 0.3 or an earlier one made this cloud. Its scripts expect the answers that they have always had."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.pool_notes import read_note, write_note
from scheduler.records.types import PoolRecord

_NO_POOL: Final = ""
_NOTE: Final = "origin"
_EARLY: Final = b"before 0.4"


def settle_origin(connection: Connection) -> bool:
    """Whether the cloud is from before 0.4. The first controller that asks decides for good: it is if it has a pool."""
    store.lock_name(connection, _NOTE)
    if (origin := read_note(connection, _NO_POOL, _NOTE)) is None:
        origin = _EARLY if store.count_of(connection, PoolRecord) else b"0.4"
        write_note(connection, _NO_POOL, _NOTE, origin)
    return origin == _EARLY
