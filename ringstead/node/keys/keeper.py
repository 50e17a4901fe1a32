"""The agent's work on keys: it begins and closes the list, follows the record and the other nodes, and ends old keys.

Invariants:
- It never closes the list without a member, so it locks nobody out.
- It shuts out only those whom a confirmed record has removed.
- It ends a key only by the time of a majority.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import trio

from ringstead.node.keys.exchange import Exchange
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.keys.standing import meet, note_standing
from ringstead.node.record import Record

EXCHANGE_S: Final = 10.0
"""How often a node that is level asks another. Commands send their changes at once; this mends what they missed."""
FAREWELL_S: Final = 20.0
"""How long a removed node stays listed. It stops by itself, and hands over its controller and the cluster's address."""
START_S_MAX: Final = 2.0
"""How long a starting node waits for each answer of the others."""
ASKED_AT_ONCE: Final = 8


class KeyKeeper:
    """One node's keeper. Its methods raise RingsteadError, StoreError and OSError.

    `read_confirmed` returns the cluster's record by a majority, and raises StoreError. `agreed_s` returns the time of a
    majority of the clocks, or None.
    """

    def __init__(
        self, exchange: Exchange, read_confirmed: Callable[[], Awaitable[Record]], agreed_s: Callable[[], float | None]
    ) -> None:
        self.exchange = exchange
        self.confirmed: Record | None = None
        """The last record that was read because it had removed a node."""
        self._files = exchange.files
        self._read_confirmed = read_confirmed
        self._agreed_s = agreed_s
        self._removed_since_s: dict[int, float] = {}
        self._met: dict[int, str] = {}
        """The certificates that the others have shown while the list was open."""
        self._last_asked = self._files.member.number
        self._next_exchange_s = 0.0

    async def follow(self, record: Record, *, has_format_5: bool) -> None:
        """Take the members' addresses from a record that may be stale, and shut out those that have left."""
        if has_format_5:
            self._files.begin_list()
        if not self._files.tls.node_list.exists():
            return
        known = self._files.change(lambda known: known.following(record))
        is_behind = self.confirmed is None or self.confirmed.members != record.members
        if known.removed_by(record) or (is_behind and known.nodes.ended_serials):
            confirmed = self.confirmed = await self._read_confirmed()
            self._files.change(lambda known: known.without(self._due(known, confirmed)))

    def _due(self, known: Knowledge, record: Record) -> list[int]:
        """Return the removed nodes whose farewell is over. One that was never listed has none."""
        now_s, due = trio.current_time(), []
        for number in known.removed_by(record):
            since_s = self._removed_since_s.setdefault(number, now_s)
            if number not in known.nodes.entries or now_s - since_s >= FAREWELL_S:
                due.append(number)
        return due

    def end_old_keys(self) -> None:
        """End the earlier keys whose time is over."""
        known, now_s = self._files.find(), self._agreed_s()
        if known is not None and now_s is not None and known.generations.next_end_s is not None:
            self._files.change(lambda known: replace(known, generations=known.generations.ended_until(now_s)))

    async def keep_level(self) -> None:
        """Exchange with another node if that is due. Call it every few seconds: a node that met nobody tries each time."""
        if trio.current_time() < self._next_exchange_s or self._files.find() is None:
            return
        known = self._files.change(lambda known: known)
        if not known.nodes.is_closed:
            await self._try_to_close(known)
        elif await self._meet_next(known):
            self._next_exchange_s = trio.current_time() + EXCHANGE_S

    async def _meet_next(self, known: Knowledge) -> bool:
        """Exchange with the next node in turn, or else with several. Returns whether one was met, or none exists."""
        in_turn = sorted(known.others, key=lambda number: (number <= self._last_asked, number))
        has_met, is_refused = not in_turn, False
        for numbers in (in_turn[:1], in_turn[1:ASKED_AT_ONCE]):
            if numbers and not has_met:
                met, has_refusal = await meet(self.exchange, numbers)
                has_met = bool(met)
                is_refused = is_refused or has_refusal
                self._last_asked = numbers[0] if has_met else numbers[-1]
        note_standing(self._files.key_file, has_met=has_met, is_refused=is_refused)
        return has_met

    async def _try_to_close(self, known: Knowledge) -> None:
        """Exchange with the members that were not met yet, and close the list once all were."""
        met, is_refused = await meet(self.exchange, self._unmet(known) or known.others)
        listed = self._files.read().nodes.certificates
        self._met |= {number: listed[number] for number in met if number in listed}
        note_standing(self._files.key_file, has_met=bool(met), is_refused=is_refused)
        known = self._files.read()
        if self._closed_if_complete(known) != known and not known.nodes.is_reopened:
            record = await self._read_confirmed()  # a node may have joined just before the lists began
            self._files.change(lambda known: known.following(record))
        if self._files.change(self._closed_if_complete).nodes.is_closed:
            await self.exchange.with_all()

    def _unmet(self, known: Knowledge) -> list[int]:
        listed = known.nodes.certificates
        return [number for number in known.others if number not in listed or self._met.get(number) != listed[number]]

    def _closed_if_complete(self, known: Knowledge) -> Knowledge:
        has_only_members = sorted(known.nodes.certificates) == known.nodes.expected
        if known.is_listed and has_only_members and not self._unmet(known):
            return known.with_nodes(known.nodes.closed())
        return known


async def catch_up(exchange: Exchange) -> None:
    """Learn from all nodes that answer what has changed while this one was stopped. Raises RingsteadError, OSError."""
    known = exchange.files.find()
    if known is not None and known.others:
        met, is_refused = await meet(exchange, known.others, START_S_MAX)
        note_standing(exchange.files.key_file, has_met=bool(met), is_refused=is_refused)
