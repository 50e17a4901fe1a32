"""The usage of all accounts, kept in the store itself.

Problem: many processes count, any of them can die between writing and remembering that it wrote, and nothing may be counted
twice.

Idea: nothing is added in place. A row is HOUR/SOURCE/ACCOUNT and holds that source's totals, so writing it again changes
nothing. The source is a file of counters, or `stored` for the hourly sample of an account's size. A report adds the rows up.

Rejected: one counter per account that every proxy increases. A retry after a lost answer would count twice.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

import msgpack
import structlog
import trio

from proxy.metering.counters import HOUR_S, Counters, Traffic
from proxy.store.listings.row_table import RowTable
from proxy.store.model import LIST_LIMIT_MAX
from proxy.store.quotas.usage import usage_by_bucket
from proxy.store.store import ObjectStore

log = structlog.get_logger("proxy.metering")

INTERVAL_S: Final = 60.0
GAP_HOURS_MAX: Final = 31 * 24
"""Hours without a sample, as when the cluster was off, get the next sample's size up to this many."""
_STORED: Final = "stored"
_SAMPLED: Final = b"!sampled"
"""The row with the last hour that has all its samples. It sorts before the hours."""

Accounts = Callable[[], Awaitable[Iterable[str]]]


@dataclass(slots=True)
class AccountUsage:
    """The usage of one account in a period."""

    traffic: Traffic = Traffic()  # noqa: RUF009 (a tuple)
    byte_hours: int = 0


class Ledger:
    """The rows of one cluster, and the counters of this machine. Methods raise Unavailable."""

    def __init__(self, store: ObjectStore, counters: Counters) -> None:
        self._store = store
        self._counters = counters
        self._table = RowTable(store.containers, b"\x00usage")
        self._published: dict[bytes, Traffic] = {}

    async def run(self, accounts: Accounts) -> None:
        """Publish every minute and sample every hour, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_clock)
            while True:
                await trio.sleep(INTERVAL_S)
                try:
                    await self.publish()
                    await self.sample(accounts, self._store.now_us() // (HOUR_S * 1_000_000))
                except Exception as error:  # whatever it is, the proxy goes on serving
                    log.warning("usage can't be recorded now; it is tried again", reason=repr(error))

    async def _follow_clock(self) -> None:
        while True:
            due_s = self._counters.follow_clock()
            await trio.sleep(min(INTERVAL_S, due_s))

    async def publish(self) -> None:
        """Store this process's counts, and those that dead processes of this machine have left."""
        published = {}
        for counts in self._counters.all():
            if not counts.is_final and not self._counters.owns(counts):
                continue
            for account, traffic in counts.by_account.items():
                name = _row_name(counts.hour, counts.id, account)
                if self._published.get(name) != traffic and await self._is_newer(name, traffic):
                    await self._table.put(name, msgpack.packb(traffic))
                published[name] = traffic
            if counts.is_final:
                self._counters.forget(counts)
        self._published = published

    async def _is_newer(self, name: bytes, traffic: Traffic) -> bool:
        """Whether these counts are above the published ones.

        After a power loss a file can be older than what was published from it.
        """
        row = None if name in self._published else await self._table.get(name)
        return row is None or sum(msgpack.unpackb(row.payload)) < sum(traffic)

    async def sample(self, accounts: Accounts, hour: int) -> None:
        """Record what each account stores in this hour, unless that is done. Several processes may do it at once."""
        row = await self._table.get(_SAMPLED)
        last = int(row.payload) if row else hour - 1
        if hour <= last <= hour + 1:  # the other's clock may be minutes ahead
            return
        for account in await accounts():
            buckets = await usage_by_bucket(self._store.containers, account)
            if size_bytes := sum(bucket.size_bytes for bucket in buckets.values()):
                for each in range(min(hour, max(last + 1, hour - GAP_HOURS_MAX)), hour + 1):
                    await self._table.put(_row_name(each, _STORED, account), msgpack.packb([size_bytes]))
        await self._table.put(_SAMPLED, b"%d" % hour)

    async def usage(self, hours: range) -> dict[str, AccountUsage]:
        """Return the usage in these hours by account.

        What this machine has counted is included at once, that of others once they have published it.
        """
        local = {
            _row_name(counts.hour, counts.id, account): traffic
            for counts in self._counters.all()
            if counts.hour in hours
            for account, traffic in counts.by_account.items()
        }
        found: defaultdict[str, AccountUsage] = defaultdict(AccountUsage)

        def add(name: bytes, numbers: Iterable[int]) -> None:
            _, source, account = name.decode().split("/", 2)
            usage = found[account]
            if source == _STORED:
                usage.byte_hours += sum(numbers)
            else:
                usage.traffic = Traffic(*(a + b for a, b in zip(usage.traffic, numbers, strict=False)))

        marker, end = b"%08d" % hours.start, b"%08d" % hours.stop
        while marker < end and (page := await self._table.page(LIST_LIMIT_MAX, marker)):
            for row in page:
                if row.name < end:
                    add(row.name, max(msgpack.unpackb(row.payload), local.pop(row.name, ()), key=sum))
            marker = page[-1].name
        for name, traffic in local.items():
            add(name, traffic)
        return dict(found)


def _row_name(hour: int, source: str, account: str) -> bytes:
    return f"{hour:08d}/{source}/{account}".encode()
