"""Measurements of a pool: each host is asked for its own `/rrd_updates`, since the master does not collect them.

xapi answers with the rows from `start` on, out of the finest archive that reaches back so far: five-second rows last ten
minutes. A negative `start` counts back from the host's newest row. Later requests continue after the last row that was
read, so the controller's clock plays no part and no row is counted twice.
"""

from __future__ import annotations

import http.client
import time
from contextlib import closing
from typing import Final
from urllib.parse import urlencode

import trio

from scheduler.drivers.hypervisor import Refused, Unreachable
from scheduler.drivers.metrics import Sample
from scheduler.xen.api.connection import HostConnection, NotXenApi
from scheduler.xen.api.errors import without_secrets
from scheduler.xen.api.rrd import Updates, read_updates
from scheduler.xen.api.session import ADDRESSES_MAX
from scheduler.xen.api.settings import Address, BadPoolSettings
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import text

STEP_S: Final = 5
FIRST_SPAN_S: Final = 15
GAP_S_MAX: Final = 60.0
"""After a longer pause the missed rows are left out: their average would not be the present load."""
ANSWER_S_MAX: Final = 10.0
ANSWER_BYTES_MAX: Final = 32 << 20


class _SessionRefused(Refused):
    """The host does not know the session."""


class Metrics:
    """The `MetricVerbs` of one pool."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._threads = trio.CapacityLimiter(ADDRESSES_MAX)
        self._logging_in = trio.Lock()
        self._session_id = ""
        self._read_until: dict[str, tuple[int, float]] = {}
        """By host: the time of its last row that was read, and when that was by our clock."""

    async def sample(self, host: str) -> Sample | None:
        _, record = self._context.by_uuid(self._context.follower.cache, "host", host)
        try:
            address = self._context.session.whereabouts.first().beside(text(record, "address"))
        except BadPoolSettings as error:
            raise Refused(str(error)) from None
        now_s = trio.current_time()
        self._read_until = {key: each for key, each in self._read_until.items() if now_s - each[1] <= GAP_S_MAX}
        start = self._read_until[host][0] + 1 if host in self._read_until else -FIRST_SPAN_S
        try:
            updates = await self._ask(address, start)
        except _SessionRefused:
            updates = await self._ask(address, start)
        if updates.step_s != STEP_S:  # the host's clock has jumped ahead, so that only a coarse archive has `start`
            self._read_until.pop(host, None)
            return None
        self._read_until[host] = (updates.end_s, now_s)
        return updates.sample

    async def _ask(self, address: Address, start: int) -> Updates:
        async with self._logging_in:
            session_id = self._session_id = self._session_id or (await self._context.session.login())[1]
        query = {"session_id": session_id, "start": start, "interval": STEP_S, "cf": "AVERAGE", "host": "true"}
        target, where = f"/rrd_updates?{urlencode(query, safe=':')}", f"pool {self._context.name}: {address}"
        connection = self._context.session.connection(address, time.monotonic() + ANSWER_S_MAX)
        try:
            return await trio.to_thread.run_sync(
                _get, connection, target, where, abandon_on_cancel=True, limiter=self._threads
            )
        except _SessionRefused:
            if self._session_id == session_id:
                self._session_id = ""
            raise
        except (OSError, http.client.HTTPException) as error:
            raise Unreachable(without_secrets(f"{where} sent no measurements: {error}")) from None
        except (NotXenApi, ValueError) as error:
            raise Refused(without_secrets(f"{where} sent measurements that cannot be read: {error}")) from None
        finally:
            connection.abort()


def _get(connection: HostConnection, target: str, where: str) -> Updates:
    with closing(connection):
        connection.request("GET", target, headers={"User-Agent": "ringstead", "Accept": "text/xml"})
        response = connection.getresponse()
        body = connection.read_answer(response, ANSWER_BYTES_MAX)
    if response.status != 200:
        error = _SessionRefused if response.status == 401 else Refused
        raise error(f"{where} answers /rrd_updates with HTTP status {response.status}")
    return read_updates(body)
