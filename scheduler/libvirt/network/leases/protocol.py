"""One host's part in agreeing on leases. Pure: the clock, the messages and randomness are arguments.

Problem: exactly one host may answer for a router's addresses, and the controller may not be there to decide.

Idea: as in PaxosLease, a host starts its timer and then asks all hosts for promises, which last longer than its timer.
A round carries all of a host's leases. There are no ballots: a host with too few votes releases them and waits a while.

Invariants:
- While a host holds a lease, or its gate may be open, half of the voters have promised it to that host.
- Only the length of an interval is ever measured, on a monotonic clock. Clocks' rates may differ by 2 %.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final, TypeAlias

from scheduler.libvirt.network.leases.messages import Ask, Fitness, Vote
from scheduler.libvirt.network.leases.promises import PROMISE_S, Promised, Promises
from scheduler.libvirt.network.leases.spread import Candidate, has_fitter, spread
from scheduler.libvirt.network.leases.voters import History, Voters

LEASE_S: Final = 6.8
TICK_S: Final = 0.25
ROUND_S: Final = 2.0
"""A round that has not brought all its leases is repeated at each tick."""
HEARD_S: Final = 4.5
"""A host counts as alive for so long after its last message. A dead holder is no candidate when its leases end."""
ATTEMPT_S: Final = 1.0
"""How long a host asks for a free lease before it lets others try."""
DEFER_S: Final = 2.0
"""How long a free lease is left to the host that should take it."""
GATHER_S: Final = ROUND_S + 2 * TICK_S
"""How long a host that has become able to take leases waits for the others, so that it does not take all."""
LEASES_MAX: Final = 1000
"""On one host. A round must fit in a datagram."""

Outbox: TypeAlias = list[tuple[str, Ask]]
"""Requests, each with the id of its recipient."""


@dataclass(frozen=True, slots=True)
class Situation:
    """What the plan and the host say."""

    members: frozenset[str]
    """The hosts that vote."""
    serial: int
    versions: Mapping[str, int]
    """A digest of each router and load balancer, by id."""
    fitness: Fitness = Fitness.READY
    failing: frozenset[str] = frozenset()
    is_confirmed: bool = True
    """Whether a controller has confirmed the plan since the host booted. Until then, the host only votes."""
    fenced_boot: str = ""
    barred: frozenset[str] = frozenset()
    """Hosts that vote, but get no lease: a router there would lead to their stale guests."""


@dataclass(frozen=True, slots=True)
class Memory:
    """What a host keeps for the next run of its agent in this boot."""

    promised: Promised = ()
    held: Mapping[str, float] = field(default_factory=dict)
    votes_from_s: float = -math.inf


@dataclass(slots=True)
class _Round:
    started_s: float
    votes: dict[str, set[str]]
    """The hosts that have granted each lease."""


class Leases:
    """One host's state in the lease protocol.

    After each call, store `voters.history` and `memory`. Only then send the messages, and act on `held`.
    """

    def __init__(self, host: str, history: History, memory: Memory | None, now_s: float, random: Random) -> None:
        """Start from what was stored.

        `memory` is None after a boot. The host then waits until the promises that it has forgotten are over.
        """
        memory = memory or Memory(votes_from_s=now_s + PROMISE_S)
        self.host = host
        self.voters = Voters(history)
        self.held = dict(memory.held)
        """When each lease of this host ends. The only host of a cluster holds its leases for ever."""
        self.gates: Mapping[str, float] = {}
        """The latest time at which each gate closes. The caller raises it before it opens a gate."""
        self._random = random
        self._promises = Promises(memory.promised, now_s, random)
        self._votes_from_s = memory.votes_from_s
        self._agrees_from_s = math.inf
        self._situation = Situation(frozenset(), 0, {})
        self._session = random.getrandbits(63)
        self._last = Ask(host, self._session, 0, 0, 0, {})
        self._next_round_s = -math.inf
        self._rounds: dict[int, _Round] = {}
        self._tokens: dict[str, int] = {}
        self._voted_s: dict[str, float] = {}
        self._peers: dict[str, tuple[float, Candidate]] = {}
        self._outdated: dict[str, tuple[int, frozenset[str]]] = {}
        """By voter: the serial of its plan, and the leases that it has changed."""
        self._unknown: frozenset[str] = frozenset()
        """Leases that others want and that only their newer plans have. Nobody must give them up in this host's favour."""
        self._able_since_s = math.inf
        self._free_since_s: dict[str, float] = {}
        self._trying_until_s: dict[str, float] = {}
        self._pause_until_s = -math.inf

    @property
    def memory(self) -> Memory:
        return Memory(self._promises.promised, dict(self.held), self._votes_from_s)

    @property
    def elsewhere(self) -> Set[str]:
        """The leases that other hosts hold or ask for, as far as this one knows."""
        return self._promises.to_others(self.host)

    @property
    def is_able(self) -> bool:
        """Whether it could take a lease at the last tick."""
        return self._able_since_s != math.inf

    def hurry(self) -> None:
        """Begin a round at the next tick."""
        self._next_round_s = -math.inf

    def tick(self, situation: Situation, now_s: float) -> Outbox:
        """Advance the protocol to `now_s`, and return the messages to send.

        Call it every TICK_S, when the plan has changed, and before the first message.
        """
        self._expire(now_s)
        self._follow(situation, now_s)
        outbox = self._step(now_s)
        # A host that votes alone has its answers already.
        while situation.members == {self.host} and self._ask(now_s) != self._last:
            outbox += self._step(now_s)
        return outbox

    def _expire(self, now_s: float) -> None:
        self._promises.expire(now_s)
        self.held = {key: until_s for key, until_s in self.held.items() if until_s > now_s}
        self._rounds = {n: each for n, each in self._rounds.items() if each.started_s + LEASE_S > now_s}

    def _follow(self, situation: Situation, now_s: float) -> None:
        if situation.serial != self._situation.serial:
            self._outdated = {}
            self._unknown = frozenset()
        self._situation = situation
        if self.voters.change(situation.members, situation.fenced_boot):
            # Leases from before the change must be over or renewed. A host's own matter only to other members.
            is_involved = self.elsewhere or (
                len(situation.members) > 1 and (self.held or self.gates or self._last.wanted)
            )
            self._agrees_from_s = max(self._votes_from_s, now_s + PROMISE_S if is_involved else now_s)
            self._rounds = {}
            self.hurry()
        if situation.members == {self.host} and self.voters.groups == {situation.members}:
            self._votes_from_s = self._agrees_from_s = -math.inf  # no other host can have a promise

    # ---------------------------------------------------------------------------------------------------------- asking

    def _step(self, now_s: float) -> Outbox:
        ask = self._ask(now_s)
        latest = self._rounds.get(self._last.round)
        is_behind = latest is None or any(self.held.get(key, 0) < latest.started_s + LEASE_S for key in ask.wanted)
        if ask == self._last and now_s < self._next_round_s and not is_behind:
            return []
        self._last = ask = replace(ask, round=ask.round + 1)
        self._next_round_s = now_s + ROUND_S
        for each in self._rounds.values():  # this round releases the others, so late votes for them must not count
            each.votes = {key: hosts for key, hosts in each.votes.items() if key in ask.wanted}
        self._rounds[ask.round] = _Round(now_s, {key: set() for key in ask.wanted})
        self.count(self.answer(replace(ask, token=self._promises.token), now_s), now_s)
        others = sorted(self.voters.members - {self.host})
        return [(host, replace(ask, token=self._tokens.get(host, 0))) for host in others]

    def _ask(self, now_s: float) -> Ask:
        """Decide what to keep, release and take."""
        situation = self._situation
        outdated = frozenset[str]().union(*(ids for _, ids in self._outdated.values()))
        peers = {host: each for host, (at_s, each) in self._peers.items() if at_s + HEARD_S > now_s}
        own = Candidate(len(self._last.wanted), self._fitness(now_s), situation.failing | outdated | self._unknown)
        # A won attempt is over. Otherwise it would ask again for a lease that is given up below.
        self._trying_until_s = {key: until_s for key, until_s in self._trying_until_s.items() if key not in self.held}
        # A host that has lost its majority still keeps what it can.
        holder = Candidate(0, situation.fitness, situation.failing)
        self.held = {
            key: min(until_s, now_s + LEASE_S) if key in outdated else until_s  # an endless one must end too
            for key, until_s in self.held.items()
            if key in situation.versions and not has_fitter(key, holder, peers.values())
        }
        self._choose(own, peers, outdated, now_s)
        wanted = {key: situation.versions[key] for key in (*self.held, *self._trying_until_s) if key not in outdated}
        open_gates = {key for key, until_s in self.gates.items() if until_s > now_s}
        return replace(
            self._last,
            serial=situation.serial,
            wanted=wanted,
            ending=frozenset((self.held.keys() | open_gates) - wanted.keys()),
            fitness=own.fitness,
            failing=frozenset(sorted(own.failing)[: LEASES_MAX // 2]),
            is_settled=self.voters.is_settled,
        )

    def _fitness(self, now_s: float) -> Fitness:
        voting = {host for host, at_s in self._voted_s.items() if at_s + HEARD_S > now_s}
        is_able = self._situation.is_confirmed and self.host in voting and self.voters.can_give(voting)
        self._able_since_s = min(self._able_since_s, now_s) if is_able else math.inf
        return self._situation.fitness if is_able and len(self.held) < LEASES_MAX else Fitness.UNABLE

    def _choose(self, own: Candidate, peers: Mapping[str, Candidate], outdated: Set[str], now_s: float) -> None:
        """End the attempts that are over, and begin those for free leases."""
        unheld = self._situation.versions.keys() - self.held.keys() - outdated
        trying = {key: until_s for key, until_s in self._trying_until_s.items() if key in unheld}
        if any(until_s <= now_s for until_s in trying.values()):
            trying = {}
            self._pause_until_s = now_s + self._random.uniform(TICK_S, ATTEMPT_S + TICK_S)
        free = unheld - self.elsewhere - trying.keys() - self.gates.keys()
        self._free_since_s = {key: self._free_since_s.get(key, now_s) for key in free}
        self._trying_until_s = trying
        ready_count = sum(each.fitness is not Fitness.UNABLE for each in peers.values())
        gather_s = GATHER_S if ready_count < len(self.voters.members) - 1 else 0
        if own.fitness is Fitness.UNABLE or now_s < self._able_since_s + gather_s:
            self._free_since_s = {}
            return
        if now_s < self._pause_until_s:
            return
        for key, host in spread(free, {**peers, self.host: own}).items():
            # The chosen host may lack this plan, or see other hosts than this one does.
            is_left = now_s - self._free_since_s[key] >= DEFER_S * (1 + own.fitness_for(key))
            if (host == self.host or is_left) and len(self.held) + len(trying) < LEASES_MAX:
                trying[key] = now_s + ATTEMPT_S

    def count(self, vote: Vote, now_s: float) -> None:
        self._expire(now_s)
        asked = self._rounds.get(vote.round)
        if asked is None or vote.session != self._session or vote.host not in self.voters.members:
            return
        if vote.granted is None and vote.host not in self._tokens:
            self.hurry()
        self._tokens[vote.host] = vote.token
        if self._situation.is_confirmed:
            self.voters.hear(vote)
        if vote.serial > self._situation.serial:
            serial, known = self._outdated.get(vote.host, (0, frozenset()))
            outdated = frozenset(self._situation.versions) if vote.is_removed else vote.outdated
            self._outdated[vote.host] = (vote.serial, outdated | known if serial == vote.serial else outdated)
        if vote.granted is None:
            return
        self._voted_s[vote.host] = max(asked.started_s, self._voted_s.get(vote.host, -math.inf))
        until_s = math.inf if self.voters.groups == {frozenset({self.host})} else asked.started_s + LEASE_S
        for key in vote.granted & asked.votes.keys():
            hosts = asked.votes[key]
            hosts.add(vote.host)
            before_s = self.held.get(key)
            if self._is_enough(hosts, before_s, now_s):
                self.held[key] = until_s if before_s in (None, math.inf) else max(until_s, self.held[key])

    def _is_enough(self, hosts: Set[str], held_until_s: float | None, now_s: float) -> bool:
        if held_until_s is None:
            return self.voters.can_give(hosts)
        may_limit = held_until_s == math.inf and now_s >= self._agrees_from_s
        return self.voters.can_renew(hosts) or (may_limit and self.voters.can_limit(self.host, hosts))

    # ---------------------------------------------------------------------------------------------------------- voting

    def answer(self, ask: Ask, now_s: float) -> Vote:
        self._promises.expire(now_s)
        situation, is_member = self._situation, ask.host in self.voters.members
        outdated: frozenset[str] = frozenset()
        if situation.serial > ask.serial:
            current = situation.versions if is_member and ask.host not in situation.barred else {}
            outdated = frozenset(key for key, version in ask.wanted.items() if current.get(key) != version)
        granted = None
        if is_member and now_s >= self._votes_from_s and self._promises.is_fresh(ask):
            acceptable = ask.wanted.keys() - outdated
            if ask.host != self.host:
                acceptable -= self.held.keys() | self.gates.keys()  # an endless lease outlasts its promise
                self._note_peer(ask, now_s)
            granted = self._promises.grant(ask, acceptable, now_s)
        elif not is_member and self._promises.is_fresh(ask):
            self._promises.grant(ask, frozenset(), now_s)  # removed hosts can renew without this one: keep its promises
        is_endless = len(situation.members) > 1 and math.inf in (*self.held.values(), *self.gates.values())
        return Vote(
            self.host,
            ask.session,
            ask.round,
            self._promises.token,
            situation.serial,
            granted,
            outdated,
            agreed=self.voters.digest if now_s >= self._agrees_from_s and not is_endless else None,
            groups=() if ask.is_settled else tuple(self.voters.groups),
            is_informed=is_member and situation.is_confirmed and self.voters.history.is_informed and not ask.is_settled,
            is_removed=not is_member,
        )

    def _note_peer(self, ask: Ask, now_s: float) -> None:
        if self._voted_s.get(ask.host, -math.inf) + HEARD_S <= now_s and ask.host not in self._peers:
            self.hurry()
        if ask.serial > self._situation.serial:
            self._unknown |= ask.wanted.keys() - self._situation.versions.keys()
        self._peers[ask.host] = (now_s, Candidate(len(ask.wanted), ask.fitness, ask.failing))
