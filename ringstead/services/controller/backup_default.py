"""Turns the encryption of backups on in a new cloud.

Problem: a cloud is known to be new only before its first pool or flavor, and the object store may not answer at that moment.

Idea: the controller notes in its database that the cloud is new. It stores the setting as soon as it can, and then removes
the note. A cloud whose database was lost looks new too. So the default does not apply if the store is not upgraded, has
backups, or replicates without a recovery key, which the replicas would need. `backup replicate` can run before the first
controller, so it makes that key wherever the default may still apply.

Invariant: no backup begins before the note is settled.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from proxy.store.backup_encryption import BackupEncryption
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead_common.trio_waiting import polls
from scheduler.lifecycle.servers.default_flavors import is_new_cloud
from scheduler.records.infrastructure.pool_notes import read_note, write_note
from scheduler.sql.database import Database

RETRY_S: Final = 2.0
FIRST_ATTEMPT_S_MAX: Final = 5.0
_NO_POOL: Final = ""
_NOTE: Final = "encrypts-backups"


class BackupDefault:
    """The default, as one controller applies it."""

    def __init__(self, database: Database, store: ObjectStore) -> None:
        self._database = database
        self._store = store
        self._is_settled = False

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Note that the cloud is new, if it is, and settle the note. It has started after one attempt to do that.

        Like the other steps of a controller's start, it waits for a database that fails.
        """
        async for _ in polls(math.inf, RETRY_S):
            with suppress(DBAPIError):
                await self._database.transact(_note_if_new)
                break
        with suppress(StoreError, DBAPIError), trio.move_on_after(FIRST_ATTEMPT_S_MAX):
            await self.settle()
        task_status.started()
        while not self._is_settled:
            await trio.sleep(RETRY_S)
            with suppress(StoreError, DBAPIError):
                await self.settle()

    async def settle(self) -> None:
        """Store the setting if the cloud is new. Raises StoreError."""
        if self._is_settled:
            return
        if await self._database.transact(lambda connection: read_note(connection, _NO_POOL, _NOTE)):
            encryption = BackupEncryption(self._store)
            if await encryption.may_begin_unasked():
                await encryption.turn_on()
            await self._database.transact(lambda connection: write_note(connection, _NO_POOL, _NOTE, None))
        self._is_settled = True


def _note_if_new(connection: Connection) -> None:
    if is_new_cloud(connection):
        write_note(connection, _NO_POOL, _NOTE, b"yes")
