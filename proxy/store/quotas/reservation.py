"""The room that one write takes under the quotas of its bucket and its project."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from proxy.store.bucket_settings.quota_limits import Quota
from proxy.store.model import BodySource, QuotaExceeded
from proxy.store.quotas.ledger import Ledger
from proxy.store.quotas.usage import Usage


class Reservation:
    """Grows with a write, and ends with `close`. `replaced` gives what the write overwrites; it is asked only at the
    limit."""

    def __init__(self, quotas: Sequence[tuple[Ledger, Quota]], replaced: Callable[[], Awaitable[Usage]]) -> None:
        self._quotas = quotas
        self._replaced = replaced
        self._credit: Usage | None = None
        self._total = Usage()
        self._held = {ledger: Usage() for ledger, _ in quotas}

    async def add(self, more: Usage) -> None:
        """Reserve more. Raises QuotaExceeded, Unavailable."""
        self._total = self._total.plus(more)
        try:
            await self._reserve()
        except QuotaExceeded:
            if self._credit is not None:
                raise
            self._credit = await self._replaced()
            if not any(self._credit):
                raise
            await self._reserve()

    def close(self) -> None:
        """The write is over."""
        for ledger, held in self._held.items():
            ledger.release(held)

    async def _reserve(self) -> None:
        net = Usage(*(max(0, amount) for amount in self._total.plus(self._credit or Usage(), -1)))
        for ledger, quota in self._quotas:
            await ledger.reserve(quota, net.plus(self._held[ledger], -1))
            self._held[ledger] = net


class MeteredBody:
    """A body of unknown length that reserves room as it is read (a `BodySource`)."""

    length = None

    def __init__(self, body: BodySource, reservation: Reservation) -> None:
        self._body = body
        self._reservation = reservation

    async def read(self) -> bytes:
        """The next piece. Raises QuotaExceeded, which stores nothing."""
        piece = await self._body.read()
        await self._reservation.add(Usage(len(piece)))
        return piece
