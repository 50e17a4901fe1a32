"""A backup worker inside the test's process, on any `BackupStore`."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from scheduler.backups.store import BackupStore
from scheduler.libvirt.backup_worker.service import serve
from scheduler.libvirt.calls.backup_worker import SOCKET, worker_address
from scheduler.libvirt.wire import Access, Agent, first_error
from storage_node.wire.sockets import unix_name


@asynccontextmanager
async def running_worker(folder: Path, access: Access, store: BackupStore, **options: Any) -> AsyncIterator[Agent]:
    """Serve at the worker's address of the host with this folder, and yield a caller. `options` are those of `serve`.

    The host's agent must have no worker of its own, as that of a `TestHost` has none.
    """
    (folder / SOCKET).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listening, first_error():
        with unix_name(str(folder / SOCKET)) as name:
            listening.bind(name)
        listening.listen()
        async with trio.open_nursery() as nursery:
            await nursery.start(
                lambda task_status: serve("host", access, store, listening, task_status=task_status, **options)
            )
            yield Agent("host", worker_address(folder), access)
            nursery.cancel_scope.cancel()
