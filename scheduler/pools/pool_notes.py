"""A driver's notes, kept in the controller's database."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.drivers.hypervisor import TryAgain
from scheduler.records.infrastructure.pool_notes import read_note, read_notes, write_note
from scheduler.sql.database import Database

T = TypeVar("T")


@dataclass(frozen=True)
class DatabaseNotes:
    """`scheduler.drivers.notes.Notes` of one pool."""

    database: Database
    pool_id: str

    async def read(self) -> Mapping[str, bytes]:
        return await self._transact(lambda connection: read_notes(connection, self.pool_id))

    async def read_one(self, key: str) -> bytes | None:
        return await self._transact(lambda connection: read_note(connection, self.pool_id, key))

    async def write(self, key: str, value: bytes | None) -> None:
        await self._transact(lambda connection: write_note(connection, self.pool_id, key, value))

    async def _transact(self, work: Callable[[Connection], T]) -> T:
        try:
            return await self.database.transact(work)
        except DBAPIError as error:
            raise TryAgain(f"the controller's database does not answer: {error.orig}") from error
