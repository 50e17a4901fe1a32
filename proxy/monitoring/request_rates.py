"""The request rates of this machine's proxies during the last hour, from the counts that they leave for each other."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

from proxy.monitoring.metrics import worker_snapshots
from storage_node.polling import next_poll

INTERVAL_S: Final = 5
KEPT_S: Final = 3600


class Rates(NamedTuple):
    """Per second, in the interval that ended at `time_s`. Errors are answers with a status of 500 or more."""

    time_s: float
    requests: float = 0.0
    errors: float = 0.0
    received_bytes: float = 0.0
    sent_bytes: float = 0.0


class RequestRates:
    """`samples` are oldest first."""

    def __init__(self) -> None:
        self.samples: deque[Rates] = deque(maxlen=KEPT_S // INTERVAL_S)
        self._totals: dict[tuple[str, float], tuple[float, ...]] = {}

    def observe(self, snapshots: Iterable[Mapping[str, Any]], now_s: float) -> None:
        """Add a sample. A worker that has just started counts from its next snapshot on."""
        before, self._totals = self._totals, {(one["worker"], one["started_s"]): _totals(one) for one in snapshots}
        rates = []
        for worker in before.keys() & self._totals.keys():
            elapsed_s, *grown = (new - old for new, old in zip(self._totals[worker], before[worker], strict=True))
            if elapsed_s > 0:
                rates.append([count / elapsed_s for count in grown])
        self.samples.append(Rates(now_s, *map(sum, zip(*rates, strict=True))))

    async def run(self, folder: Path) -> None:
        """Take samples until cancelled."""
        while True:
            self.observe(await trio.to_thread.run_sync(worker_snapshots, folder, time.time()), time.time())
            await next_poll(INTERVAL_S)


def _totals(snapshot: Mapping[str, Any]) -> tuple[float, ...]:
    """Return a snapshot's time and counts, without health checks and scrapes."""
    rows = [
        (count, count if status >= 500 else 0, received, sent)
        for dialect, _, status, count, received, sent, *_ in snapshot["series"]
        if dialect != "own"
    ]
    return (snapshot["written_s"], *map(sum, zip((0, 0, 0, 0), *rows, strict=True)))
