"""Delivers the signals that guests have posted to their hosts. See `scheduler.libvirt.network.signals`.

Invariants: such a signal needs the secret, and reaches only a wait condition handle. While the cloud has no handle, no
host is asked.
"""

from __future__ import annotations

import json
from functools import partial
from http import HTTPStatus
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.fabric import GuestSignal, SignalAnswer
from scheduler.errors import RequestError
from scheduler.networks.operations.fabric import cluster_fabric
from scheduler.records import store
from scheduler.records.applications.stacks import StackResourceRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.stacks.engine import signals
from scheduler.stacks.types.heat.waiting import DELIVERY, WaitConditionHandle
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import TransactionContext

EVERY_S: Final = 2.0
FETCH_S: Final = 20.0
_HANDLE: Final = WaitConditionHandle.name


async def run(tools: Tools, secrets: PoolSecrets) -> None:
    """Fetch the guests' signals from the hosts and deliver them, as a periodic job, until cancelled."""

    async def fetch() -> None:
        fabric = cluster_fabric(tools.pools)
        if fabric is None:
            return
        if await tools.database.look_up(lambda each: store.count_of(each, StackResourceRecord, kind=_HANDLE)):
            await fabric.fetch_signals(partial(_deliver, tools, secrets), FETCH_S)

    await tools.jobs.repeat("guest signals", fetch, EVERY_S)


async def _deliver(tools: Tools, secrets: PoolSecrets, signal: GuestSignal) -> SignalAnswer:
    """Check a guest's signal, pass it to its wait condition handle, and return the HTTP answer for the guest."""

    def deliver(connection: Connection) -> str:
        if store.get(connection, StackResourceRecord, signal.resource_id).kind != _HANDLE:
            raise RequestError("only a wait condition handle takes signals here; use the API's URL")
        transaction = TransactionContext(connection, tools.now_s(), tools.new_id, secrets=secrets)
        body = {**_parse(signal.body), DELIVERY: signal.id}
        return signals.deliver_to(transaction, None, signal.resource_id, body, secret=signal.secret)

    try:
        signals.check_plausible(secrets, signal.resource_id, signal.secret)
        return SignalAnswer(HTTPStatus.OK, await tools.database.transact(deliver))
    except store.NoSuchRecord:
        return SignalAnswer(HTTPStatus.NOT_FOUND, "the handle does not exist, or its URL is wrong")
    except RequestError as error:
        return SignalAnswer(HTTPStatus.BAD_REQUEST, str(error))


def _parse(body: bytes) -> dict[str, object]:
    """Return a signal's JSON object; an empty one for an empty body. Raises RequestError for anything else."""
    try:
        parsed = json.loads(body) if body.strip() else {}
    except (ValueError, RecursionError):
        parsed = None
    if not isinstance(parsed, dict):
        raise RequestError('a signal must be empty or a JSON object, such as {"status": "SUCCESS"}')
    return parsed
