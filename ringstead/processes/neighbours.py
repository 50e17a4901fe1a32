"""The processes of one machine tell each other when the settings of a container or an account have changed.

Problem: workers share a port, and each caches settings for `CACHE_S`. A script that removes an ACL, sets a quota or creates
a container again sends its next request on a new connection, and may reach a worker that still has the old settings.

Idea: before it answers, the process that made a change names it to the proxies, through their sockets in the run folder.
They read these settings again when they next need them. Other requests pay nothing.

Rejected: a counter in shared memory, which every request would have to look at. Telling other machines of every
change: a silent one would delay it.

Invariant: this only ends a cached entry early, and never fails a change. No guarantee depends on it, so changes that
protect data also recall the settings (proxy.store.replicas.recalls).
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import trio

from proxy.store.store import ObjectStore
from ringstead.processes.control import Answer, serve_control
from ringstead.processes.sockets import reachable

SUFFIX: Final = ".changes"
WAIT_S: Final = 1.0
"""The longest that a process which hangs delays a change."""


class Neighbours:
    """One process's end. It announces the changes that are made through this store."""

    def __init__(self, store: ObjectStore, socket_dir: Path, name: str) -> None:
        self._store = store
        self._path = socket_dir / f"{name}{SUFFIX}"
        store.catalogs.announce = self._announce

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Hear of the others' changes until cancelled. Raises ClusterBusy."""
        await serve_control(self._path, {"changed": self._hear}, task_status=task_status)

    async def _hear(self, request: Mapping[str, Any]) -> Answer:
        if container := bytes.fromhex(request["container"]):
            self._store.containers.expire(request["account"], container)
        else:
            self._store.accounts.expire(request["account"])
        return {}

    async def _announce(self, account: str, container: bytes) -> None:
        line = json.dumps({"do": "changed", "account": account, "container": container.hex()}).encode() + b"\n"
        with trio.move_on_after(WAIT_S):
            async with trio.open_nursery() as nursery:
                for path in self._others():
                    nursery.start_soon(_tell, path, line)

    def _others(self) -> list[Path]:
        folder, own = self._path.parent, self._path.name
        try:
            return [folder / name for name in os.listdir(folder) if name.endswith(SUFFIX) and name != own]
        except OSError:
            return []


async def _tell(path: Path, line: bytes) -> None:
    with suppress(OSError, trio.BrokenResourceError):  # the process has ended, and its cache with it
        async with await trio.open_unix_socket(reachable(path)) as stream:
            await stream.send_all(line)
            await stream.receive_some()
