"""A small sorted table for the store's own records: the rows of an internal container, without objects.

Rows are replicated, read by majority and repaired like those of any listing, and cost one write instead of two. A value has
at most 64 KiB. The container is created with its first row.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from proxy.concurrency import for_each
from proxy.store.listings.containers import Containers
from proxy.store.listings.expiry_queue import lead_of
from proxy.store.listings.row_batches import overtaken, write_rows
from proxy.store.model import LIST_LIMIT_MAX, ListQuery, NoSuchContainer, Unavailable
from proxy.store.names import CONTAINER, RESERVED_ACCOUNT, ObjectName, container_key
from storage_node.wire.operations import Row


class RowTable:
    """One table. Every asynchronous method raises Unavailable."""

    def __init__(self, containers: Containers, container: bytes, account: str = RESERVED_ACCOUNT) -> None:
        self._containers = containers
        self._place = account, container
        self._key = container_key(account, container)

    def is_led_here(self) -> bool:
        """Whether this machine has the table's first reachable device: one machine does, so one daemon works on it."""
        return lead_of(self._containers, self._key) is not None

    async def put(self, name: bytes, value: bytes, size: int = 0) -> None:
        """Add or replace a row. `size` counts towards `total`."""
        target, timestamp = ObjectName(*self._place, name), self._containers.cluster.clock.stamp()
        try:
            result = await self._containers.write_row(target, timestamp, 0, size, value)
        except NoSuchContainer:
            await self._containers.create_container(*self._place, {})
            result = await self._containers.write_row(target, timestamp, 0, size, value)
        if result.replaced_timestamp > timestamp:  # written by a machine whose clock is ahead
            await self._containers.write_row(target, result.replaced_timestamp + 1, 0, size, value)

    async def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """`put` for many rows, as one operation on each device if all is well."""
        cluster = self._containers.cluster
        timestamp = cluster.clock.stamp()
        rows = [Row(name, timestamp, 0, False, 1, 0, value) for name, value in values.items()]
        left = await overtaken(cluster, self._key, rows) if await write_rows(cluster, self._key, rows) else values
        await for_each(left, lambda name: self.put(name, values[name]), len(left))

    async def remove_all(self, rows: Sequence[Row]) -> None:
        """`remove` for many rows, likewise."""
        deleted = [Row(row.name, row.timestamp + 1, 0, True, 1, 0, b"") for row in rows]
        if not await write_rows(self._containers.cluster, self._key, deleted):
            await for_each(rows, self.remove, len(rows))

    async def update(self, row: Row, value: bytes) -> None:
        """Replace a row, unless it was written again since it was read."""
        await self._containers.put_row(*self._place, row.name, row.timestamp + 1, 0, 0, value)

    async def remove(self, row: Row) -> None:
        """Delete a row, unless it was written again since it was read."""
        await self._containers.put_row(*self._place, row.name, row.timestamp + 1, 0, 0, b"", deleted=True)

    async def discard(self, name: bytes) -> None:
        """Delete the row of that name, if there is one."""
        if (row := await self.get(name)) is not None:
            await self.remove(row)

    async def drop(self) -> None:
        """Delete all rows, and their container."""
        while rows := await self.page(100):
            for row in rows:
                await self.remove(row)
        with suppress(NoSuchContainer):
            await self._containers.delete_container(*self._place)

    async def confirmed_page(self, query: ListQuery) -> tuple[list[Row], bool]:
        """Rows as a majority has them, and whether more follow."""
        _, consistency, rows, truncated = await self._containers.catalogs.page_of(CONTAINER, self._key, query)
        if consistency.degraded:
            raise Unavailable("too few devices that should have this listing answer; retry")
        return [row for row in rows if isinstance(row, Row)], truncated

    async def get(self, name: bytes) -> Row | None:
        rows = await self._containers.catalogs.list_rows(CONTAINER, self._key, ListQuery(prefix=name, limit=1))
        return rows[0] if rows and rows[0].name == name else None

    async def page(self, limit: int, marker: bytes = b"") -> Sequence[Row]:
        """The first rows after `marker`."""
        return await self._containers.catalogs.list_rows(CONTAINER, self._key, ListQuery(marker=marker, limit=limit))

    async def all(self) -> list[Row]:
        rows: list[Row] = []
        while page := await self.page(LIST_LIMIT_MAX, rows[-1].name if rows else b""):
            rows += page
        return rows

    async def count(self) -> int:
        catalog, _ = await self._containers.catalogs.find_catalog(CONTAINER, self._key)
        return catalog.row_count if catalog is not None else 0

    async def total(self) -> int:
        """The sum of the rows' sizes."""
        catalog, _ = await self._containers.catalogs.find_catalog(CONTAINER, self._key)
        return catalog.size_bytes if catalog is not None else 0
