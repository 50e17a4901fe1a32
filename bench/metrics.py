"""What the history of metrics costs: bytes for each server, and CPU for merging and for a graph.

    python -m bench.metrics [SERVERS]

The store is a dictionary, filled to the most that retention keeps. All six values are random, which compresses worst.
"""

from __future__ import annotations

import sys
import time
import tracemalloc
from uuid import uuid4

import numpy as np
import trio

from scheduler.drivers.metrics import LOAD_FIELDS, Load
from scheduler.lifecycle.metrics.archive import Archive
from scheduler.lifecycle.metrics.histories import Histories
from scheduler.lifecycle.metrics.points import POINT, WIDTH, Subject, union
from scheduler.lifecycle.metrics.retention import DAY_S, LAST_TIER, TIERS

NOW_S = 1300 * TIERS[LAST_TIER].window_s - 1
"""Just before a window ends in every tier."""
BLOCK_COUNTS = (180, 72, 64, 28)


class CountingStore:
    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.reads: list[int] = []

    async def put(self, name: str, data: bytes) -> None:
        self.objects[name] = data

    async def get(self, name: str, start: int = 0, stop: int | None = None) -> bytes:
        self.reads.append(len(data := self.objects[name][start:stop]))
        return data

    async def delete(self, name: str) -> None:
        del self.objects[name]

    async def names(self) -> list[str]:
        return list(self.objects)


async def fill(archive: Archive, keys: list[bytes]) -> None:
    random = np.random.default_rng(1)
    for tier, (step_s, window_s, _) in enumerate(TIERS):
        end_s = NOW_S // window_s * window_s
        for start_s in range(end_s - (BLOCK_COUNTS[tier] - 1) * window_s, end_s, window_s):
            points = np.empty((window_s // step_s, len(keys)), POINT)
            points["key"], points["measured_s"] = keys, step_s
            points["start_s"] = np.arange(start_s, start_s + window_s, step_s)[:, None]
            points["values"] = random.lognormal(10, 2, (*points.shape, WIDTH))
            await archive.write(tier, start_s, union([points.ravel()]))


async def main(count: int) -> None:
    servers, subjects = Histories(b"s", Load, LOAD_FIELDS, lambda: NOW_S), [Subject(str(n)) for n in range(count)]
    tracemalloc.start()
    for subject in subjects:
        servers.add(subject, 15, Load(1, 2, 3, 4, 5, 6))
    print(f"memory: {tracemalloc.get_traced_memory()[0] / count / 1024:.1f} KiB for each server")
    tracemalloc.stop()
    archive = Archive(store := CountingStore(), lambda: str(uuid4()))
    await fill(archive, [servers.key(each) for each in subjects])
    await archive.compact(NOW_S)
    stored_kib = sum(map(len, store.objects.values())) / count / 1024
    print(f"store: {stored_kib:.0f} KiB for each server, in {len(store.objects)} objects for all")
    store.reads, began_s = [], time.process_time()
    await archive.series(servers.key(subjects[0]), LAST_TIER, NOW_S - TIERS[LAST_TIER].keep_s, NOW_S - DAY_S, {})
    print(f"a year: {len(store.reads)} reads, {sum(store.reads) >> 10} KiB, {time.process_time() - began_s:.3f} CPU s")
    began_s = time.process_time()
    await archive.compact(NOW_S + 600)
    print(f"merging an hour, a day and 16 days: {time.process_time() - began_s:.2f} CPU s")


if __name__ == "__main__":
    trio.run(main, int(sys.argv[1]) if sys.argv[1:] else 1000)
