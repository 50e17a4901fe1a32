"""A proxy's side of sharing the time with repair (storage_node/repair_time.py).

The process's CPU time stands for its clients' progress. It grows with requests and with bytes, and it falls whether repair
takes their disk, their network or their processor. Reading it costs a request nothing.

Invariant: a proxy without clients sends nothing.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

import trio

from proxy.store.replicas.cluster import Cluster
from storage_node.polling import next_poll_s
from storage_node.repair_time import PERIOD_US, SHARE_MIN, next_share, phase_of
from storage_node.wire.operations import LimitRepair

BUSY_REQUESTS: Final = 5
"""In a period. Health checks are fewer."""
BUSY_CORES: Final = 0.02
"""A few large transfers make a process busy too."""
_PERIOD_S: Final = PERIOD_US / 1e6
_LATE: Final = 0.1
"""Of a period: how late a busy process may wake, and how long repair's transfers may outlast its turn."""
_SAMPLE_S_MIN: Final = 0.1


class Served(Protocol):
    """An HTTP server's statistics."""

    @property
    def connections(self) -> int:
        """Open now."""

    @property
    def requests(self) -> int:
        """The number of requests since it started."""


async def limit_repair(
    cluster: Cluster, statistics: Callable[[], Served], cpu_s: Callable[[], float] = time.process_time
) -> None:
    """Tell all nodes how long repair may work, in each period in which this process is busy. Runs until cancelled."""
    requests = statistics().requests

    def is_busy(cores: float) -> bool:
        nonlocal requests
        before, now = requests, statistics()
        requests = now.requests
        return requests - before >= BUSY_REQUESTS or (now.connections > 0 and cores >= BUSY_CORES)

    async def cores_until(until_s: float) -> float:
        began_s, before_s = trio.current_time(), cpu_s()
        await trio.sleep_until(until_s)
        return (cpu_s() - before_s) / max(trio.current_time() - began_s, _SAMPLE_S_MIN)

    while True:
        share, cores = SHARE_MIN, await cores_until(next_poll_s(_PERIOD_S))
        while is_busy(cores):
            _tell(cluster, share)
            phase = phase_of(cluster.time.shared_us())
            start_s = trio.current_time() + ((phase > _LATE) - phase) * _PERIOD_S
            await trio.sleep_until(start_s)
            beside = await cores_until(start_s + share * _PERIOD_S)
            await trio.sleep_until(start_s + (share + _LATE) * _PERIOD_S)
            alone = await cores_until(start_s + _PERIOD_S)
            share, cores = next_share(share, beside, alone), max(beside, alone)


def _tell(cluster: Cluster, share: float) -> None:
    """One device of each node is enough, because its daemons ask all of them."""
    clients = {one.device.node: one.client for one in cluster.replicas.values() if one.client.connected}
    for client in clients.values():
        client.submit(LimitRepair(round(100 * share)), lambda _: None)
