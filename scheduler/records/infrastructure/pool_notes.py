"""The table of `scheduler.drivers.notes`."""

from __future__ import annotations

from sqlalchemy import Column, Connection, LargeBinary, String, Table, select

from scheduler.sql.metadata import METADATA

POOL_NOTES = Table(
    "pool_notes",
    METADATA,
    Column("pool_id", String(64), primary_key=True),
    Column("key", String(255), primary_key=True),
    Column("value", LargeBinary, nullable=False),
)


def read_notes(connection: Connection, pool_id: str) -> dict[str, bytes]:
    """The notes of one pool, by key."""
    rows = connection.execute(select(POOL_NOTES).where(POOL_NOTES.c.pool_id == pool_id))
    return {row.key: row.value for row in rows}


def read_note(connection: Connection, pool_id: str, key: str) -> bytes | None:
    query = select(POOL_NOTES.c.value).where(POOL_NOTES.c.pool_id == pool_id, POOL_NOTES.c.key == key)
    value: bytes | None = connection.scalar(query)
    return value


def write_note(connection: Connection, pool_id: str, key: str, value: bytes | None) -> None:
    """A value of None removes the note."""
    connection.execute(POOL_NOTES.delete().where(POOL_NOTES.c.pool_id == pool_id, POOL_NOTES.c.key == key))
    if value is not None:
        connection.execute(POOL_NOTES.insert().values(pool_id=pool_id, key=key, value=value))


def forget_notes(connection: Connection, pool_id: str) -> None:
    connection.execute(POOL_NOTES.delete().where(POOL_NOTES.c.pool_id == pool_id))
