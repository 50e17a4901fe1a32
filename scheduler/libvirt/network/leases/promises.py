"""A host as a voter: it promises each lease to one host at a time. Pure.

Invariants:
- A promise lasts PROMISE_S, unless a later round of the same session releases it.
- A replayed request changes nothing. It needs a recent token, and a session's last round is remembered for longer than that.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from random import Random
from typing import Final, TypeAlias

from scheduler.libvirt.network.leases.messages import Ask

PROMISE_S: Final = 7.0
TOKEN_S: Final = 6.0
_NEW_TOKEN_S: Final = 1.0

Promised: TypeAlias = tuple[tuple[int, str, frozenset[str]], ...]
"""Sessions, each with its host and its leases."""


@dataclass(frozen=True, slots=True)
class _Promise:
    host: str
    ids: frozenset[str]
    round: int
    until_s: float


class Promises:
    """Store `promised` before sending a vote."""

    def __init__(self, promised: Promised, now_s: float, random: Random) -> None:
        """Take over an earlier run's promises.

        The times of an earlier run's promises are not stored, so each counts as made now.
        """
        self._random = random
        self._sessions = {key: _Promise(host, ids, 0, now_s + PROMISE_S) for key, host, ids in promised}
        self._tokens: dict[int, float] = {}
        self.token = 0
        self.expire(now_s)

    @property
    def promised(self) -> Promised:
        """Return the promises as of the last `expire`: for each session its key, its host and the leases' ids."""
        return tuple((key, each.host, each.ids) for key, each in self._sessions.items() if each.ids)

    def to_others(self, host: str) -> set[str]:
        """The leases that are promised to any host but this one."""
        return set[str]().union(*(each.ids for each in self._sessions.values() if each.host != host))

    def expire(self, now_s: float) -> None:
        """Forget what has ended. Call it before the other methods."""
        self._sessions = {key: each for key, each in self._sessions.items() if each.until_s > now_s}
        self._tokens = {token: made_s for token, made_s in self._tokens.items() if made_s + TOKEN_S > now_s}
        if self.token not in self._tokens or self._tokens[self.token] + _NEW_TOKEN_S <= now_s:
            self.token = self._random.getrandbits(63)
            self._tokens[self.token] = now_s

    def is_fresh(self, ask: Ask) -> bool:
        """Whether it is recent, and no later round of its session has come."""
        last = self._sessions.get(ask.session)
        return ask.token in self._tokens and (last is None or last.round < ask.round)

    def grant(self, ask: Ask, acceptable: Set[str], now_s: float) -> frozenset[str]:
        """Promise those of the acceptable leases that are free, in answer to a fresh request."""
        before = last.ids if (last := self._sessions.get(ask.session)) else frozenset()
        granted = frozenset(acceptable if acceptable <= before else acceptable - self.to_others(ask.host))
        kept = before & (ask.wanted.keys() | ask.ending)
        self._sessions[ask.session] = _Promise(ask.host, granted | kept, ask.round, now_s + PROMISE_S)
        return granted
