"""Writes many rows of one container as one operation on each device.

Problem: objects that are written side by side lie all over the ring, but their rows go to the same few devices. One
operation for each row costs both ends as much as the object did.

Idea: the rows of one turn of the event loop travel in one PutRows. Its answer does not say which rows have lost to later
ones, so a writer that must know has them read back, all at once.

Invariant: a batch counts only if a majority of the primaries has stored all of it. Otherwise each row is written alone, with
handoffs and with its own error.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from proxy.store.listings.listing import rows_in
from proxy.store.model import Unavailable
from proxy.store.names import CONTAINER, container_key
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import ROW_SUCCESS, Waiter, read, write
from storage_node.wire.codec import SINCE
from storage_node.wire.operations import NAMED_ROWS_MAX, FoundRows, GetRows, PutRows, Row

DELETIONS_AT_ONCE: Final = 64
"""For callers that delete many objects (docs/decisions/deletions-run-in-step.md): a commit's cost vanishes, and other
requests wait no longer than for a cohort."""
ROWS_MIN: Final = 2
BYTES_MAX: Final = 256 * 1024
"""Of a batch's names and payloads: well within a frame."""


async def write_rows(cluster: Cluster, key: bytes, rows: Sequence[Row]) -> bool:
    """Whether a majority of this container's primaries now has these rows, or later ones."""
    placement = cluster.place(key)
    if (
        not ROWS_MIN <= len(rows) <= NAMED_ROWS_MAX
        or sum([len(row.name) + len(row.payload) for row in rows]) > BYTES_MAX
    ):
        return False
    if not all(one.client.connected and one.client.version >= SINCE[PutRows] for one in placement.primaries):
        return False
    operation = PutRows(CONTAINER, placement.hash, tuple(rows))
    return not (await write(cluster, placement, operation, ROW_SUCCESS, use_handoffs=False)).degraded


async def overtaken(cluster: Cluster, key: bytes, rows: Sequence[Row]) -> list[bytes]:
    """The names of those written rows that a majority may have in a later version."""
    placement = cluster.place(key)
    written = {row.name: row.timestamp for row in sorted(rows, reverse=True)}  # of a name's rows, the earliest
    with suppress(Unavailable):
        question = GetRows(CONTAINER, placement.hash, key, tuple(written))
        answers, degraded = await read(cluster, placement, lambda _: question)
        if not degraded and not any(isinstance(one, FoundRows) and one.truncated for _, one in answers):
            return sorted({row.name for row in rows_in(one for _, one in answers) if row.timestamp > written[row.name]})
    return list(written)


class _Batch:
    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.waiters: list[Waiter] = []
        self.contested: list[Row] = []
        self.stored = False
        self.overtaken: frozenset[bytes] = frozenset()


class RowBatches:
    """Gathers the rows of one process's concurrent writes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._open: dict[tuple[str, bytes], _Batch] = {}

    async def write(self, account: str, rows: Mapping[bytes, Row], contested: bytes = b"") -> bool:
        """Store one row in each of these containers. False: the caller has to write them alone.

        In the container `contested`, the row does not count as stored if a later one stands there.
        """
        if self._cluster.background is None:
            return False
        joined = []
        for container, row in rows.items():
            batch = self._open.get((account, container))
            if batch is None or len(batch.rows) == NAMED_ROWS_MAX:
                batch = self._open[account, container] = _Batch()
                self._cluster.start_soon(self._send, (account, container), batch)
            batch.rows.append(row)
            batch.waiters.append(waiter := Waiter())
            if container == contested:
                batch.contested.append(row)
            joined.append((batch, waiter, row.name if container == contested else None))
        for batch, waiter, name in joined:
            await waiter.wait()
            if not batch.stored or name in batch.overtaken:
                return False
        return True

    async def _send(self, place: tuple[str, bytes], batch: _Batch) -> None:
        """Write a batch's rows, and wake its waiters.

        It has a task of its own, so that a client that leaves fails no other.
        """
        if self._open.get(place) is batch:
            del self._open[place]
        try:
            stored = await write_rows(self._cluster, key := container_key(*place), batch.rows)
            if stored and batch.contested:
                batch.overtaken = frozenset(await overtaken(self._cluster, key, batch.contested))
            batch.stored = stored
        finally:
            for waiter in batch.waiters:
                waiter.decide()
