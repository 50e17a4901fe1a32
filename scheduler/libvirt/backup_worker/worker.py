"""The backup worker as its handlers see it: the store, and whether anything keeps the process."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypeAlias

import trio

from scheduler.backups.origins import OriginReader
from scheduler.backups.store import BackupStore
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.channel import Handler
from scheduler.libvirt.wire import Access, Call


class Worker:
    """The state of one worker. `name` is its host's."""

    def __init__(self, name: str, access: Access, store: BackupStore) -> None:
        self.name = name
        self.access = access
        self.store = store
        self.origins = OriginReader(store)
        self._user_count = 0
        self._used_s = trio.current_time()

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Keep the worker from ending for idleness during the block. Each connection does that."""
        self._user_count += 1
        try:
            yield
        finally:
            self._user_count -= 1
            self._used_s = trio.current_time()

    async def until_idle(self, idle_s: float) -> None:
        """Return once nothing has kept the worker busy for that long."""
        while True:
            since_s = trio.current_time() if self._user_count else self._used_s
            if since_s + idle_s <= trio.current_time():
                return
            await trio.sleep_until(since_s + idle_s)

    def error_of(self, error: OSError) -> HypervisorError:
        return Refused(f"the backup worker of host {self.name}: {error.strerror or error}")

    def changed(self) -> None:
        """Do nothing: a worker has no report."""


WorkerHandlers: TypeAlias = Mapping[type[Call[Any]], Handler[Worker]]
