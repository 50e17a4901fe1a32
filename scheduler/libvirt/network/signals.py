"""Holds the guests' signals to wait conditions until a controller has fetched and answered them.

Problem: a guest on a network without a router can't reach the API, and its network's namespace must not get a route out.

Idea: the guest posts to the metadata service, and its request waits here. Controllers fetch it over the connection that
they have to each host. It is offered until one of them answers, so a failover only delays it.

Rejected: relaying TCP to the API. Guests would reach all of the API from an address that it trusts. This agent would also
need the active controller's address and the cluster's certificates.

Invariants: only a resource's id, a secret and a bounded body leave the host. A server has at most one signal in each
exchange, so it can't crowd out the others.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

import trio

from scheduler.drivers.fabric import GuestSignal, SignalAnswer

WAIT_S_MAX: Final = 300.0
"""Longer than a controller's failover."""
EXCHANGE_COUNT_MAX: Final = 16
_UNANSWERED: Final = SignalAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "no controller has taken the signal; send it again")


@dataclass
class _Waiting:
    server_id: str
    signal: GuestSignal
    answer: SignalAnswer = _UNANSWERED
    answered: trio.Event = field(default_factory=trio.Event)


class SignalQueue:
    """The signals of all networks of a host, oldest first. The metadata service limits each server's connections."""

    def __init__(self) -> None:
        self._waiting: dict[str, _Waiting] = {}
        self._arrived = trio.Event()

    async def send(self, server_id: str, resource_id: str, secret: str, body: bytes) -> SignalAnswer:
        key = secrets.token_hex(16)
        waiting = self._waiting[key] = _Waiting(server_id, GuestSignal(key, resource_id, secret, body))
        self._arrived.set()
        self._arrived = trio.Event()
        try:
            with trio.move_on_after(WAIT_S_MAX):
                await waiting.answered.wait()
            return waiting.answer
        finally:
            self._waiting.pop(key, None)

    async def exchange(self, answers: Mapping[str, SignalAnswer], wait_s: float) -> tuple[GuestSignal, ...]:
        """See `ExchangeSignals`."""
        for key, answer in answers.items():
            if waiting := self._waiting.pop(key, None):
                waiting.answer = answer
                waiting.answered.set()
        if not self._waiting:
            with trio.move_on_after(wait_s):
                await self._arrived.wait()
        oldest: dict[str, GuestSignal] = {}
        for each in self._waiting.values():
            oldest.setdefault(each.server_id, each.signal)
        return tuple(oldest.values())[:EXCHANGE_COUNT_MAX]
