"""The room that was left, hour by hour, kept in the store so that every machine gives the same forecast.

The table has one row for each hour of 30 days, and is overwritten in a circle: it never grows and needs no cleaner.

Each layout of a storage policy has a table of its own, because it may fill other disks than the ring's replicas do.

Invariant: no sample is taken while data moves or a device is down, fenced or filling. Free space then shows the work of
the replicator, not that of clients.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final

import structlog
import trio

from proxy.monitoring.health.asking import ask_statistics, states_of
from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import LayoutHealth
from proxy.monitoring.health.capacity import Room, layout_room, room_of
from proxy.monitoring.health.forecast import HOUR_S, Forecast, Sample, forecast
from proxy.store.listings.row_table import RowTable
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ring.layouts import Layout
from ring.ring import Ring

log = structlog.get_logger("proxy.monitoring.health")

HOURS_KEPT: Final = 30 * 24
SAMPLE_INTERVAL_S: Final = 1200.0
READ_TIMEOUT_S: Final = 5.0
_ALIKE: Final = 1.05
"""Forecasts for the same disks differ by less."""
_FORMAT: Final = 1
_HEAD: Final = struct.Struct(">BdQ")
"""Format, time, room. The layout follows."""


def sample_of(
    rings: Sequence[Ring], states: Mapping[int, DeviceState], now_s: float, layout: Layout | None = None
) -> Sample | None:
    """The sample for this moment, of the ring's replicas or of a layout; None if it would mislead."""
    room = room_of(rings[0], states) if layout is None else layout_room(rings[0], states, layout)
    if room is None or len(rings) > 1 or any(not one.up or one.fenced or one.filling for one in states.values()):
        return None
    # Two digits, because ZFS and btrfs report a slightly different size each time.
    return Sample(now_s, room.size_bytes, f"{rings[0].epoch}/{sum(one.total_bytes for one in states.values()):.1e}")


class RoomHistory:
    """The samples of one cluster: those of the ring's replicas, or of `layout`."""

    def __init__(self, store: ObjectStore, layout: Layout | None = None) -> None:
        self._store = store
        self._table = RowTable(store.containers, b"\x00room-history" + (f" {layout}".encode() if layout else b""))

    async def add(self, sample: Sample) -> None:
        """Keep it as the sample of its hour. Raises StoreError."""
        value = _HEAD.pack(_FORMAT, sample.time_s, sample.room_bytes) + sample.layout.encode()
        await self._table.put(b"%03d" % (sample.time_s // HOUR_S % HOURS_KEPT), value)

    async def samples(self) -> list[Sample]:
        """The samples of the last 30 days, oldest first. Raises StoreError."""
        found = []
        for row in await self._table.page(HOURS_KEPT):
            if row.payload[0] == _FORMAT:
                _, time_s, room_bytes = _HEAD.unpack_from(row.payload)
                if self._now_s() - time_s < HOURS_KEPT * HOUR_S:
                    found.append(Sample(time_s, room_bytes, row.payload[_HEAD.size :].decode()))
        return sorted(found, key=lambda sample: sample.time_s)

    async def forecast(self, room: Room | None) -> Forecast | None:
        """Predict when this room will be used up; None if there are too few samples, or the store does not answer."""
        if room is not None:
            with trio.move_on_after(READ_TIMEOUT_S):
                try:
                    return forecast(await self.samples(), room.size_bytes, self._now_s())
                except StoreError:
                    return None
        return None

    async def soonest(self, room: Room | None, layouts: Sequence[LayoutHealth]) -> Forecast | None:
        """The earliest forecast of all. On shared disks they agree, and a layout's then has the truer bytes a day."""
        found = await self.forecast(room)
        for one in layouts:
            coded = None if one.fragments is None else await RoomHistory(self._store, one.layout).forecast(one.room)
            if coded is None or coded.full_in_s is None:
                continue
            if found is None or found.full_in_s is None or coded.full_in_s <= found.full_in_s * _ALIKE:
                found = coded
        return found

    async def measure(self) -> None:
        """Ask the devices, and keep a sample for the ring's replicas and for each policy. Raises StoreError."""
        cluster = self._store.cluster
        rings, states = cluster.rings, states_of(cluster, await ask_statistics(cluster))
        if (sample := sample_of(rings, states, self._now_s())) is None:
            return
        await self.add(sample)
        table = await self._store.policies.table()
        for layout in {policy.layout for policy in (*table.policies, *table.deleted)}:
            if (sample := sample_of(rings, states, self._now_s(), layout)) is not None:
                await RoomHistory(self._store, layout).add(sample)

    async def run(self) -> None:
        """Take samples until cancelled. Every machine runs this, and one of them does the work."""
        while True:
            await trio.sleep(SAMPLE_INTERVAL_S)
            try:
                if self._table.is_led_here():
                    await self.measure()
            except StoreError as error:
                log.warning("the sample for the capacity forecast was not stored", reason=str(error))

    def _now_s(self) -> float:
        return self._store.now_us() / 1e6
