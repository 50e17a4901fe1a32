"""Writes the rows of deleted objects in batches: those of one turn of the event loop share an operation.

Problem: deletions come in thousands, from DeleteObjects, lifecycle rules and whoever empties a bucket. Their tombstones lie
all over the ring, but their rows go to the same few devices, which would decide and answer each on its own.

Idea: callers delete DELETIONS_AT_ONCE objects side by side, each through the code of a single deletion. So each object keeps
its own checks, events and errors. A device gets the locks or tombstones of one turn in one frame, syncs once, and answers
them together. The deletions therefore stay in step, and their rows meet here.

Rejected: a second path that deletes a list of objects. It would repeat every rule of versions, locks, archives, parts and
sites. A timer that waits for more rows would slow a single deletion down.

Invariant: a batch counts only if a majority of the primaries has stored all of it. Otherwise each row is written alone, with
handoffs and with its own error.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import ROW_SUCCESS, Waiter, WriteResult, start_write
from storage_node.wire.codec import SINCE
from storage_node.wire.operations import NAMED_ROWS_MAX, PutRows, Row

DELETIONS_AT_ONCE: Final = 64
"""Enough to make a commit's cost vanish, and few enough to hold up other requests for no longer than a cohort does."""


class _Batch:
    __slots__ = ("result", "rows", "waiters")

    result: WriteResult

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.waiters: list[Waiter] = []

    def end(self, result: WriteResult) -> None:
        self.result = result
        for waiter in self.waiters:
            waiter.decide()


class DeletedRows:
    """The batches of one process."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._open: dict[tuple[str, bytes], _Batch] = {}

    async def write(self, target: ObjectName, timestamp: int) -> bool:
        """Whether a majority of the primaries has stored the row. If not, the caller writes it alone.

        So does the first caller of a turn, who may be the only one.
        """
        place = target[:2]
        batch = self._open.get(place)
        if batch is None or len(batch.rows) == NAMED_ROWS_MAX:
            batch = self._open[place] = _Batch()
            self._cluster.call_later(partial(self._send, place, batch), first=True)
            return False
        if not batch.rows:
            for replica in self._cluster.place(container_key(*place)).primaries:
                if not replica.client.connected or replica.client.version < SINCE[PutRows]:
                    return False
        waiter = Waiter()
        batch.rows.append(tuple.__new__(Row, (target.name, timestamp, 0, True, 1, 0, b"")))
        batch.waiters.append(waiter)
        await waiter.wait()
        return not batch.result.degraded

    def _send(self, place: tuple[str, bytes], batch: _Batch) -> None:
        self._open.pop(place, None)
        if batch.rows:
            placement = self._cluster.place(container_key(*place))
            operation = PutRows(CONTAINER, placement.hash, tuple(batch.rows))
            start_write(self._cluster, placement, operation, ROW_SUCCESS, batch.end)
