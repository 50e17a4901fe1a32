"""The ring's settings, with the default that only new clouds have. A cloud is set up before it has a pool."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.replication import RingSettings, RingVerbs
from scheduler.records.infrastructure.pool_notes import read_note, write_note
from scheduler.sql.database import Database

_NO_POOL: Final = ""
_NOTE: Final = "encrypts-by-default"


def encrypt_by_default(connection: Connection) -> None:
    """Have new disks on the ring encrypted, unless an operator chooses otherwise."""
    write_note(connection, _NO_POOL, _NOTE, b"yes")


async def ring_settings(database: Database, verbs: RingVerbs) -> RingSettings:
    """Return the settings in force. Raises HypervisorError."""
    settings = await verbs.settings()
    if settings.encrypts is not None:
        return settings
    note = await database.transact(lambda connection: read_note(connection, _NO_POOL, _NOTE))
    return settings if note is None else replace(settings, encrypts=True)
