"""Compares the records of backups and images with the object store.

Problem: after a restore of the database, or onto empty disks, records say `available` and `ready` of data that is gone.
People rely on them, and retention counts such backups as good ones.

Idea: when a controller starts, and every few minutes, look for each backup's manifest and each image's objects. Blocks
are not read: `ringstead backup verify` does that.

Invariants: only a majority's answer changes a record, and nothing is deleted.
"""

from __future__ import annotations

from functools import partial
from typing import Final, Protocol, runtime_checkable

import structlog
from sqlalchemy import Connection, select

from scheduler.backups.repository import Repository, stored_backups
from scheduler.records import store
from scheduler.records.compute.templates import data_images
from scheduler.records.tables import BACKUPS
from scheduler.records.types import ImageRecord, ImageState
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.sql import statements
from scheduler.tasks.tools import Tools

log = structlog.get_logger("scheduler.audit")

AUDIT_S: Final = 300.0
BACKUPS_PER_S: Final = 30
"""With more than 9,000 backups, the audit runs less often."""
RETRY_S: Final = 5.0
MISSING: Final = "its data is not in the object store"
_AVAILABLE: Final = select(BACKUPS.c.source_id, BACKUPS.c.id).where(BACKUPS.c.state == BackupState.AVAILABLE.value)


@runtime_checkable
class SearchableImages(Protocol):
    async def has(self, object_name: str) -> bool:
        """Return whether the store has that object. Raises ImageUnreadable while no majority answers."""
        ...


class StoreAudit:
    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._backup_count = 0
        self.backups_checked = False
        """Until then, records may show backups that are gone, and retention must wait."""

    async def run(self) -> None:
        await self._tools.jobs.repeat("store-audit", self._run_once, AUDIT_S, retry_s=RETRY_S)

    async def _run_once(self) -> float:
        await self.check_backups()
        await self.check_images()
        return max(AUDIT_S, self._backup_count / BACKUPS_PER_S)

    async def check_backups(self) -> None:
        """An available backup without a manifest becomes damaged. Raises HypervisorError."""
        objects, transact = self._tools.backups, self._tools.database.transact
        recorded = await transact(lambda c: statements.stored_rows(c, _AVAILABLE, {}))
        self._backup_count = len(recorded)
        if objects is not None and recorded:
            listed = set(await stored_backups(objects))
            unlisted = [backup_id for source_id, backup_id in recorded if (source_id, backup_id) not in listed]
            backups = await transact(lambda c: store.find_all(c, BackupRecord, unlisted))
            for backup in (each for each in backups if each.state is BackupState.AVAILABLE):
                if not await Repository(objects, backup.source_id).has_manifest(backup.id):
                    await transact(partial(_mark_backup, backup))
        self.backups_checked = True

    async def check_images(self) -> None:
        """Put each ready image that lacks its objects in error, and make it ready again once they are back.

        Raises ImageUnreadable.
        """
        library, transact = self._tools.images, self._tools.database.transact
        if not isinstance(library, SearchableImages):
            return
        for image in await transact(lambda c: store.all_of(c, ImageRecord)):
            was_whole = image.state is ImageState.READY
            if was_whole or image.fault == MISSING:
                found = [await library.has(each.object_name) for each in (image, *data_images(image))]
                if all(found) != was_whole:
                    await transact(partial(_mark_image, image, all(found)))


def _mark_backup(backup: BackupRecord, connection: Connection) -> None:
    if store.find(connection, BackupRecord, backup.id, lock=True) == backup:
        log.warning("a backup is not in the object store", backup=backup.name)
        values = {"state": BackupState.DAMAGED, "fault": MISSING, "verified_s": 0.0, "tested_s": 0.0}
        store.change(connection, BackupRecord, backup.id, **values)


def _mark_image(image: ImageRecord, is_whole: bool, connection: Connection) -> None:
    if store.find(connection, ImageRecord, image.id, lock=True) == image:
        log.warning("an image is back" if is_whole else "an image is not in the object store", image=image.name)
        state, fault = (ImageState.READY, "") if is_whole else (ImageState.ERROR, MISSING)
        store.change(connection, ImageRecord, image.id, state=state, fault=fault)
