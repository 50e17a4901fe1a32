"""Hosts that run the lease protocol in one thread, from one seed.

Fault model: messages are lost, delayed by seconds and replayed. Links fail in one direction or both. Agents are killed and
stalled, hosts lose power, and clocks run 1 % fast or slow. Hosts join, leave and are fenced, plans arrive late or never, and
the controller's database goes back in time.

Invariant tested: no two hosts have an open gate for the same router.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

from scheduler.libvirt.network.leases.messages import Ask, Fitness, Vote
from scheduler.libvirt.network.leases.protocol import TICK_S, Leases, Memory, Situation
from scheduler.libvirt.network.leases.voters import History


class TwoHolders(AssertionError):
    """The invariant is broken."""


@dataclass
class Host:
    """`gates` are its kernel's, by its own clock."""

    name: str
    rate: float
    agent: Leases | None = None
    situation: Situation | None = None
    history: History = field(default_factory=History)
    memory: Memory | None = field(default_factory=Memory)
    gates: dict[str, float] = field(default_factory=dict)
    is_on: bool = True
    booted_s: float = 0.0
    stalled_until_s: float = 0.0


class World:
    """It starts without faults, and with the first plan on all hosts."""

    def __init__(self, seed: int, host_count: int, router_count: int = 4) -> None:
        self.random = Random(seed)
        self.now_s = 0.0
        self.hosts: dict[str, Host] = {}
        self.versions = {f"router-{n}": 0 for n in range(router_count)}
        self.fenced: set[str] = set()
        self.left: set[str] = set()
        self.fenced_boots: dict[str, str] = {}
        self.fitness: dict[str, Fitness] = {}
        self.cut: set[tuple[str, str]] = set()
        self.loss = 0.0
        self.sent: list[tuple[str, Ask]] = []
        self._numbers = itertools.count(1)
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        for _ in range(host_count):
            self.join()
        self.send_plan()

    def after(self, delay_s: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now_s + delay_s, next(self._numbers), event))

    def run(self, length_s: float) -> None:
        """Raises TwoHolders."""
        end_s = self.now_s + length_s
        while self._events[0][0] <= end_s:
            self.now_s, _, event = heapq.heappop(self._events)
            event()
        self.now_s = end_s

    def clock(self, host: Host) -> float:
        return (self.now_s - host.booted_s) * host.rate

    def holders(self) -> dict[str, str]:
        """By router. Raises TwoHolders."""
        found: dict[str, str] = {}
        for host in self.hosts.values():
            for key, until_s in host.gates.items():
                if until_s > self.clock(host) and found.setdefault(key, host.name) != host.name:
                    raise TwoHolders(f"{found[key]} and {host.name} both run {key} at {self.now_s:.2f} s")
        return found

    # ------------------------------------------------------------------------------------------------------ controller

    def join(self) -> Host:
        host = Host(f"host-{len(self.hosts) + 1}", self.random.choice((0.99, 1.0, 1.01)))
        self.hosts[host.name] = host
        self.start(host)
        self.after(self.random.uniform(0, TICK_S), partial(self._tick, host))
        return host

    def fence(self, host: Host) -> None:
        self.power_cut(host)
        self.fenced.add(host.name)
        self.fenced_boots[host.name] = f"boot-{next(self._numbers)}"

    def send_plan(self, *to: Host) -> None:
        """To these hosts, or to all. A fenced host that answers is a voter again."""
        serial = next(self._numbers)
        reached = [each for each in to or self.hosts.values() if each.agent and each.name not in self.left]
        self.fenced -= {each.name for each in reached}
        members = frozenset(self.hosts.keys() - self.fenced - self.left)
        for host in reached:
            fitness, boot = self.fitness.get(host.name, Fitness.READY), self.fenced_boots.get(host.name, "")
            host.situation = Situation(members, serial, dict(self.versions), fitness, fenced_boot=boot)
            self._step(host)

    # ----------------------------------------------------------------------------------------------------------- hosts

    def power_cut(self, host: Host) -> None:
        host.is_on, host.agent, host.memory, host.gates = False, None, None, {}
        host.situation = host.situation and replace(host.situation, is_confirmed=False)

    def start(self, host: Host) -> None:
        """Start its agent anew, after a boot if it is off."""
        if not host.is_on:
            host.is_on, host.booted_s = True, self.now_s
        host.agent = Leases(host.name, host.history, host.memory, self.clock(host), self.random)
        host.agent.gates, host.stalled_until_s = host.gates, 0
        self._step(host)

    def _tick(self, host: Host) -> None:
        self.after(TICK_S, partial(self._tick, host))
        if host.agent and host.stalled_until_s <= self.now_s:
            self._step(host)
            if self.random.random() >= self.loss:  # gates follow later
                host.gates.clear()
                host.gates.update(host.agent.held)
                self.holders()

    def _step(self, host: Host) -> None:
        if host.agent and host.situation:
            outbox = host.agent.tick(host.situation, self.clock(host))
            host.history, host.memory = host.agent.voters.history, host.agent.memory
            self.sent += outbox
            for name, ask in outbox:
                self.send(name, ask)

    def send(self, to: str, message: Ask | Vote) -> None:
        if (message.host, to) not in self.cut and self.random.random() >= self.loss:
            self.after(self.random.uniform(0.001, 0.02), partial(self._deliver, to, message))
        if self.random.random() < self.loss / 4:
            self.after(self.random.expovariate(1 / 4), partial(self._deliver, to, message))

    def _deliver(self, to: str, message: Ask | Vote) -> None:
        host = self.hosts[to]
        if not host.agent or not host.situation:
            return
        if host.stalled_until_s > self.now_s:
            self.after(host.stalled_until_s - self.now_s + 0.001, partial(self._deliver, to, message))
            return
        if isinstance(message, Ask):
            self.send(message.host, host.agent.answer(message, self.clock(host)))
        else:
            host.agent.count(message, self.clock(host))
        host.history, host.memory = host.agent.voters.history, host.agent.memory

    # ---------------------------------------------------------------------------------------------------------- faults

    def isolate(self, *names: str) -> None:
        pairs = {(one, other) for one in names for other in self.hosts if other not in names}
        self.cut |= pairs | {(other, one) for one, other in pairs}

    def disturb(self) -> None:
        """One random fault, repair or change."""
        random = self.random
        present = [each for each in self.hosts.values() if each.name not in self.left]
        host, other = random.choice(present), random.choice(present)
        match random.randrange(15):
            case 0:
                self.cut.add((host.name, other.name))
            case 1 | 2:
                self.cut.clear()
                self.isolate(*(each.name for each in present if random.random() < 0.5))
            case 3:
                self.cut, self.loss = set(), random.choice((0, 0, 0.1, 0.4))
            case 4:
                host.agent = None
            case 5:
                host.stalled_until_s = self.now_s + random.uniform(0, 12)
            case 6:
                self.power_cut(host)
                self.after(random.expovariate(1), partial(self.start, host))
            case 7 | 8:
                for each in present:
                    if each is host or not each.agent:
                        self.start(each)
            case 9 if len(present) < 6:
                for _ in range(random.randint(1, 2)):
                    self.join()
            case 10:
                self.fence(host)
            case 11 if len(present) > 1:
                self.power_cut(host)
                self.left.add(host.name)
            case 12:
                self.fitness[host.name] = random.choice((Fitness.READY, Fitness.DRAINING))
                self.versions[random.choice(sorted(self.versions))] += 1
            case 13:  # a database from before a fencing, of which the host itself has learnt or will learn
                self.fenced.discard(host.name)
                if host.history.fenced_boot == self.fenced_boots.get(host.name):
                    del self.fenced_boots[host.name]
        self.send_plan(host, *(each for each in present if random.random() < 0.7))

    def heal(self) -> None:
        self.cut, self.loss = set(), 0.0
        for host in self.hosts.values():
            host.stalled_until_s = 0
            if not host.agent and host.name not in self.left:
                self.start(host)
        self.send_plan()


def simulate(seed: int, fault_count: int = 40) -> None:
    """Faults first, for safety. Then none, and all routers must run and stay where they are."""
    world = World(seed, host_count=seed % 5 + 1)
    for _ in range(fault_count):
        world.run(world.random.expovariate(1 / 4))
        world.disturb()
    world.run(10)
    world.heal()
    world.run(25)
    holders = world.holders()
    assert holders.keys() == world.versions.keys(), f"seed {seed}"
    for _ in range(20):
        world.run(0.5)
        assert world.holders() == holders, f"seed {seed}"
    assert all(
        each.agent.voters.is_settled for each in world.hosts.values() if each.agent and each.name not in world.left
    )
