"""Moves the entries that wait on this machine (`audit_spool.py`) into the audit log.

Proxies, daemons and controllers each run a collector, so any one of them is enough. It looks at the folder when it starts
and when it is woken. It has a timer only while the store refuses entries.

Invariants:
- A file is deleted only after the store has acknowledged its entry.
- The row's name follows from the file, so an entry that is stored twice appears once.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from proxy.audit.log import WAITING_MAX, AuditEntry, AuditLog
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.processes.audit_spool import SOCKET_SUFFIX, SUFFIX, SpoolFile
from ringstead.processes.control import Answer, serve_control

log = structlog.get_logger("ringstead.audit")

RETRY_S: Final = 5.0


class AuditCollector:
    def __init__(self, store: ObjectStore, socket_dir: Path, name: str) -> None:
        self._log = AuditLog(store)
        self._folder = socket_dir
        self._socket = socket_dir / f"{name}{SOCKET_SUFFIX}"
        self._woken = trio.Event()
        self._waiting_count = 0

    def add(self, entry: AuditEntry) -> None:
        """Spool an entry of this process. If that is impossible, the entry goes to the process's log."""
        fields = asdict(entry.shortened())
        self._woken.set()
        if self._waiting_count >= WAITING_MAX:
            log.error("audit entry not stored", reason="too many entries are waiting", **fields)
            return
        try:
            SpoolFile(self._folder, fields).close()
            self._waiting_count += 1
        except OSError as error:
            log.error("audit entry not stored", reason=str(error), **fields)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Collect until cancelled. Raises ClusterBusy."""
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_control, self._socket, {"collect": self._wake})
            task_status.started()
            while True:
                self._woken = trio.Event()
                if await self.collect():
                    await self._woken.wait()
                else:
                    await trio.sleep(RETRY_S)

    async def collect(self) -> bool:
        """Store the finished entries. False: try again later."""
        try:
            paths = sorted(self._folder.glob(f"*{SUFFIX}"))
            self._waiting_count = len(paths)
            for path in paths:
                await self._move(path)
                self._waiting_count -= 1
        except (StoreError, OSError):
            return False
        return True

    async def _wake(self, _: Mapping[str, Any]) -> Answer:
        self._woken.set()
        return {}

    async def _move(self, path: Path) -> None:
        try:
            # Another collector has it, or its command is still running.
            with suppress(FileNotFoundError, BlockingIOError), path.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if os.fstat(file.fileno()).st_nlink:
                    *_, line, _incomplete = file.read().split(b"\n")
                    await self._log.store(AuditEntry.of(json.loads(line)), path.stem[-8:])
                    path.unlink()  # noqa: ASYNC240 (quicker than a thread)
        except (PermissionError, IsADirectoryError, ValueError) as error:
            _set_aside(path, error)


def _set_aside(path: Path, error: Exception) -> None:
    kept = path.rename(path.with_suffix(".unreadable"))
    log.error("audit entry not stored", reason=str(error), file=str(kept))
