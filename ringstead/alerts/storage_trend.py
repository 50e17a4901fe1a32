"""When each VM storage will be full, by the same forecast as for the object disks.

The samples are in the store, so that they outlive the node that took them. The table has a row for each hour of a week,
and is overwritten in a circle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgpack

from proxy.monitoring.health.forecast import DAY_S, HOUR_S, WINDOW_S, Sample, forecast
from proxy.monitoring.health.verdict import Level
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListQuery, StoreError
from proxy.store.store import ObjectStore
from ringstead.alerts.records import in_time
from ringstead.processes.findings import Finding
from ringstead_common.duration_text import forecast_duration

if TYPE_CHECKING:  # clusters without pools never load the scheduler
    from scheduler.lifecycle.health.report import StorageSpace

STORAGE_FILLING: Final = "storage-filling"
SOON_S: Final = 14 * DAY_S
"""Shorter than for object disks: servers can be moved in an hour, and a few new ones look like a trend."""
STORAGES_MAX: Final = 500
"""So many fit into a row. The fullest are sampled."""
_HOURS: Final = WINDOW_S // HOUR_S


class StorageTrend:
    """Takes a sample and renews its forecasts once an hour, and when a storage comes or goes."""

    def __init__(self, store: ObjectStore) -> None:
        self._table = RowTable(store.containers, b"\x00storage-history")
        self._sampled: tuple[int, set[str]] | None = None
        self._findings: list[Finding] = []

    async def findings(self, storages: Sequence[StorageSpace], now_s: float) -> list[Finding]:
        """One for each storage that will be full soon. Raises StoreError."""
        hour, ids = int(now_s // HOUR_S), {one.id for one in storages}
        if storages and (hour, ids) != self._sampled:
            fullest = sorted(storages, key=lambda one: one.free_bytes / max(1, one.size_bytes))[:STORAGES_MAX]
            figures = [(one.id, one.size_bytes, one.free_bytes) for one in fullest]
            with suppress(StoreError), in_time():  # a full store still has the earlier samples
                await self._table.put(b"%03d" % (hour % _HOURS), msgpack.packb((now_s, figures)))
            samples = await self._samples()
            self._sampled = hour, ids
            self._findings = [found for one in fullest if (found := _finding(one, samples[one.id], now_s))]
        return self._findings if storages else []

    async def _samples(self) -> dict[str, list[Sample]]:
        """Read the stored samples of the last week, by the storage's id. Raises StoreError."""
        samples: dict[str, list[Sample]] = defaultdict(list)
        marker, more = b"", True
        while more:
            with in_time():
                rows, more = await self._table.confirmed_page(ListQuery(marker=marker))
            for row in rows:
                marker, (time_s, figures) = row.name, msgpack.unpackb(row.payload)
                for storage_id, size_bytes, free_bytes in figures:
                    samples[storage_id].append(Sample(time_s, free_bytes, f"{size_bytes:.1e}"))
        return samples


def _finding(storage: StorageSpace, samples: Sequence[Sample], now_s: float) -> Finding | None:
    """Return the finding for a storage that will be full within SOON_S, or else None."""
    found = forecast(samples, max(0, storage.free_bytes), now_s)
    if found is None or found.full_in_s is None or found.full_in_s >= SOON_S:
        return None
    when = f"will be full in about {forecast_duration(found.full_in_s)}" if found.full_in_s else "has filled up"
    remedy = "enlarge it, move servers and volumes away, or delete snapshots"
    return Finding(
        Level.ATTENTION, f"VM storage {storage.name} {when}", remedy, kind=STORAGE_FILLING, subject=storage.id
    )
