"""Writes in one round, in every area: how often they happen, and that they leave no pending row behind."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from proxy.store.listings.pending import writer
from storage_node.wire.operations import PENDING_PREFIX, ListEntries, ListRows, Space
from tests.sim.cluster import SimCluster
from tests.sim.world import Unsettled

BURST_GAPS_S = (writer.BURST_GAP_S, 2.0, 8.0)
ONE_ROUND = "a write takes one round"


@contextmanager
def one_round_writes(cluster: SimCluster) -> Iterator[None]:
    """Apply the shape's gap, and count the writes that rely on their entries."""
    confirm = writer.PendingWrite.confirm

    async def counted(*arguments: Any) -> bool:
        confirmed = await confirm(*arguments)
        cluster.world.counts[ONE_ROUND if confirmed else "a write of a burst takes two rounds"] += 1
        return confirmed

    with (
        patch.object(writer, "BURST_GAP_S", cluster.shape.burst_gap_s),
        patch.object(writer.PendingWrite, "confirm", counted),
    ):
        yield


async def check_no_pending_rows(cluster: SimCluster) -> None:
    """Raise Unsettled if a device has one. The updater must clear them, or else a read of their container."""
    keys = set()
    for machine in cluster.machines:
        read = machine.device.read
        for hash_, key, _ in read(ListEntries(Space.CONTAINER, bytes(16), None, 1000)).entries:
            if read(ListRows(Space.CONTAINER, hash_, key, prefix=PENDING_PREFIX)).items:
                keys.add(key)
    for key in sorted(keys) if "updater" not in cluster.shape.daemons else ():
        await cluster.proxies[0].call(lambda store, key=key: store.catalogs.find_totals(key))
    if keys:
        raise Unsettled(f"pending rows remain in {sorted(keys)}")
