"""Exports a backup's disks to a file reader. The key stays in this process, and the reader gets only this one backup."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, cast

import trio

from scheduler.backup_files.nbd import DiskServer
from scheduler.backups.repository import Repository
from scheduler.backups.store import BackupStore
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.backup_worker.worker import Worker, WorkerHandlers
from scheduler.libvirt.calls.file_readers import FETCHED, ServeBackupDisks


class _CountingStore:
    """A store that tells the caller of a download the sum of the bytes that were fetched from it."""

    def __init__(self, store: BackupStore, channel: Channel) -> None:
        self._store = store
        self._channel = channel
        self._fetched_bytes = 0
        self._is_reporting = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        data = await self._store.get(name, certain=certain)
        self._fetched_bytes += len(data or b"")
        if self._is_reporting:
            await self.report()
        return data

    async def report(self) -> None:
        """Send the sum now, and after each further object."""
        self._is_reporting = True
        await self._channel.send(FETCHED.pack(self._fetched_bytes))


async def serve_backup_disks(worker: Worker, call: ServeBackupDisks, channel: Channel) -> None:
    store = _CountingStore(worker.store, channel)
    repository = Repository(cast("BackupStore", store), call.source_id)
    manifest = await repository.read_manifest(call.backup_id, certain=False)
    server = DiskServer([await repository.disk(manifest, index) for index in range(len(manifest.record.disks))])
    async with await listen_at(Path(call.socket)) as listener:
        await trio.Path(call.socket).chmod(0o666)  # the folder decides who may connect
        await store.report()
        await trio.serve_listeners(server.serve, [listener])


HANDLERS: Final[WorkerHandlers] = {ServeBackupDisks: serve_backup_disks}
