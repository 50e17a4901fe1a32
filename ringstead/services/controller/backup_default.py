"""Turns the encryption of backups on in a new cloud.

Problem: a cloud is known to be new only before its first pool or flavor, and the object store may not answer at that moment.

Idea: the controller notes in its database that the cloud is new. It stores the setting as soon as it can, and then removes
the note. A cloud whose database was lost looks new too. So the default does not apply if the store is not upgraded, has
backups, or replicates them: the replicas would need a recovery key that nobody has made.

Invariant: no backup begins before the note is settled.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from proxy.store.backup_container import CONTAINER, backup_links
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.data_format import has_format_5
from proxy.store.model import NoSuchContainer, StoreError, Unavailable
from proxy.store.names import RESERVED_ACCOUNT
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
            if await self._is_store_new():
                await BackupEncryption(self._store).turn_on()
            await self._database.transact(lambda connection: write_note(connection, _NO_POOL, _NOTE, None))
        self._is_settled = True

    async def _is_store_new(self) -> bool:
        """Tell whether the store has data format 5, and neither backups nor a target for them. Raises Unavailable."""
        with suppress(NoSuchContainer):
            container = await self._store.head_container(RESERVED_ACCOUNT, CONTAINER)
            if container.consistency.degraded:
                raise Unavailable("too few devices answer to tell whether there are backups")
            if container.object_count or await backup_links(self._store):
                return False
        cluster = self._store.cluster
        if not any(replica.client.connected for replica in cluster.replicas.values()):
            raise Unavailable("no device answers")
        return has_format_5(cluster)


def _note_if_new(connection: Connection) -> None:
    if is_new_cloud(connection):
        write_note(connection, _NO_POOL, _NOTE, b"yes")
