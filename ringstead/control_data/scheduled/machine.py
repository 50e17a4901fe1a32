"""A `Run` on a real machine: its files, the keyring's site key, and the schedule's folder or remote."""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from proxy.monitoring.health.names import listed
from proxy.sites.errors import SiteError
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.store.encryption.recovery_key import SiteKey
from proxy.store.encryption.sealing import Sealer
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.control_data import sealed_archive
from ringstead.control_data.archive import Backup
from ringstead.control_data.backup import collect, require_room, saved_generations
from ringstead.control_data.destinations import Bucket, Destination, DestinationFailed, Folder, cluster_id
from ringstead.control_data.key_backups import note_backup, saved_master_ids
from ringstead.control_data.saved_nodes import silent_members
from ringstead.control_data.scheduled.ledger import Entry, Schedule
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.run import Run, Sealed
from ringstead.control_data.sqlite_file import sqlite_path
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.location import node_file
from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.cluster_key import cluster_keys, load_key_generations
from ringstead.settings.config import ControllerConfig, ProxyConfig
from ringstead.settings.config_file import load

SPARE_BYTES: Final = 64 * 1024**2
"""A backup leaves this much free in the cluster's folder, where the controller writes its database meanwhile."""
_SCRATCH: Final = ".backup-work"
_LOCK_WAIT_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Machine:
    """This machine's part of a running cluster."""

    store: ObjectStore
    settings: ProxyConfig
    folder: Path
    proxy_file: Path

    @property
    def cluster_id(self) -> str:
        return cluster_id(load_key_generations(self.settings.cluster_key_file).first.key)

    async def collect(self, scratch: Path, spare_bytes: int = 0) -> Backup:
        """Collect a backup, with its database in that folder. Raises RingsteadError, StoreError and OSError."""
        more = [node_file()] if DataDirectory(self.folder).member_file.exists() else []
        if more and not more[0].exists():
            raise UsageError(f"this node's settings are not at {more[0]}; name them in RINGSTEAD_NODE")
        return await collect(self.store, self.folder, self.proxy_file, more, scratch, spare_bytes)

    async def site_key(self) -> SiteKey:
        """Return the key that seals backups. Raises StoreError, and UsageError if there is no recovery key."""
        if (key := await self.store.keys.site_key()) is None:
            raise UsageError("the cluster has no recovery key; run `ringstead key recovery create`")
        return key

    @asynccontextmanager
    async def destination(self, schedule: Schedule) -> AsyncIterator[Folder | Bucket]:
        """The schedule's target. Raises DestinationFailed and StoreError."""
        if not schedule.remote:
            yield Folder(Path(schedule.target))
            return
        sites = Sites(self.store, Sealer(cluster_keys(self.settings.cluster_key_file), SEALING_PURPOSE))
        remote, bucket, *folders = schedule.target.split("/")
        try:
            client = sites.client((await sites.registry.read()).remote(remote), bucket)
        except SiteError as error:
            raise DestinationFailed(str(error)) from error
        async with aclosing(client):
            yield Bucket(client, "".join(f"{name}/" for name in folders), schedule.target)

    async def back_up(self, schedule: Schedule, *, after: int | None = None, force: bool = False) -> Entry:
        """See `Run.back_up`. `force`: also if the scheduler's records, which the last backup had, are not found."""
        run = Run(BackupRecords(self.store), schedule, self.cluster_id, self.settings.node)
        master_ids: list[str] = []
        async with AsyncExitStack() as stack:
            scratch = await stack.enter_async_context(_own_folder(self.folder / _SCRATCH))

            async def connect() -> Destination:
                destination = await stack.enter_async_context(self.destination(schedule))
                if isinstance(destination, Folder):
                    await destination.check_mark(run.cluster_id)
                return destination

            async def seal() -> Sealed:
                site_key = await self.site_key()
                backup = await self.collect(scratch, SPARE_BYTES)
                master_ids.extend(saved_master_ids(backup, self.settings))
                return await self._seal(run, backup, site_key, scratch, force)

            entry = await run.back_up(connect, seal, after=after)
        with suppress(StoreError):  # the backup is made, and the next one is noted too
            await note_backup(self.store, master_ids, is_scheduled=True)
        return entry

    async def _seal(self, run: Run, backup: Backup, site_key: SiteKey, scratch: Path, force: bool) -> Sealed:
        last = (await run.records.ledger()).last_good(run.schedule.target)
        if last and not force and not is_as_complete(backup, last):
            raise RingsteadError(
                "this machine can't read the scheduler's records, which the last backup has; "
                "if they are gone for good, run `ringstead backup control run --force`"
            )
        # Most of a large database is sealed, and so its archive is hardly smaller.
        database_bytes = backup.scheduler.stat().st_size if isinstance(backup.scheduler, Path) else 0
        require_room(scratch, database_bytes + SPARE_BYTES)
        path = scratch / "sealed"
        size_bytes = await trio.to_thread.run_sync(_write_checked, backup, path, site_key)
        silent_nodes = listed([one.name for one in silent_members(backup)], "and")
        key_id = saved_generations(backup).newest.id
        return Sealed(path, size_bytes, bool(backup.scheduler), _needs_controller(backup), silent_nodes, key_id)


def is_as_complete(backup: Backup, last: Entry) -> bool:
    """Whether a backup has the scheduler's present records, if the last one had them."""
    if not last.has_scheduler:
        return True
    return bool(backup.scheduler) and (backup.places.controller_file is not None or not last.needs_controller)


def _needs_controller(backup: Backup) -> bool:
    if backup.places.controller_file is None:
        return False
    config = load(ControllerConfig, backup.places.controller_file)
    return config.failover == "off" or sqlite_path(config) is None


def _write_checked(backup: Backup, path: Path, site_key: SiteKey) -> int:
    """Write the encrypted archive, decrypt it once, and return its size."""
    with path.open("w+b") as file:
        file_key = sealed_archive.write(backup, file, site_key)
        for _ in sealed_archive.unseal(file, file_key):
            pass
    return path.stat().st_size


@asynccontextmanager
async def _own_folder(path: Path) -> AsyncIterator[Path]:
    """An empty folder for one process at a time. What a crash has left is removed first. Raises RingsteadError."""
    descriptor = os.open(path.with_suffix(".lock"), os.O_RDONLY | os.O_CREAT, 0o644)
    try:
        with trio.move_on_after(_LOCK_WAIT_S) as waiting:
            lock = partial(fcntl.flock, descriptor, fcntl.LOCK_EX)
            await trio.to_thread.run_sync(lock, abandon_on_cancel=True)
        if waiting.cancelled_caught:
            raise RingsteadError("this machine is making a backup already; try again when it is done")
        shutil.rmtree(path, ignore_errors=True)
        await trio.Path(path).mkdir(0o700)
        try:
            yield path
        finally:
            shutil.rmtree(path, ignore_errors=True)
    finally:
        os.close(descriptor)
