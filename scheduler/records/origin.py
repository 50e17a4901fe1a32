"""Which release made this cloud. Its scripts expect the answers and the defaults that they have always had."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import read_note, write_note
from scheduler.records.types import PoolRecord

_NO_POOL: Final = ""
_NOTE: Final = "origin"
_EARLY: Final = b"before 0.4"
_RELEASE_0_4: Final = b"0.4"
_THIS_RELEASE: Final = b"0.5"


def settle_origin(connection: Connection) -> bool:
    """Whether the cloud is from before 0.4. The first controller that asks decides for good: it is if it has a pool."""
    store.lock_name(connection, _NOTE)
    if (origin := read_note(connection, _NO_POOL, _NOTE)) is None:
        origin = _EARLY if store.count_of(connection, PoolRecord) else _THIS_RELEASE
        write_note(connection, _NO_POOL, _NOTE, origin)
    return origin == _EARLY


def is_from_before_0_5(connection: Connection) -> bool:
    """Whether the cloud keeps the defaults that release 0.5 has changed. A controller has settled its origin."""
    return read_note(connection, _NO_POOL, _NOTE) in (_EARLY, _RELEASE_0_4)
