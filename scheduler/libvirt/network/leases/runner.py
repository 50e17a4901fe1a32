"""Runs the lease protocol in the network agent, and has the leased routers and load balancers set up.

Messages, gates and set-ups each have a task, so a slow set-up delays no renewal.

Invariant: what the protocol has decided is stored before a message is sent or a gate opens.
"""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from random import SystemRandom
from typing import Any, Final, TypeAlias

import structlog
import trio
from cattrs.errors import BaseValidationError

from ringstead_common.trio_waiting import polls
from scheduler.libvirt.agent.files import Unreadable, read_record, write_file, write_record
from scheduler.libvirt.calls.networks import Identity
from scheduler.libvirt.network.converge import Switch
from scheduler.libvirt.network.leases.datagrams import Datagrams
from scheduler.libvirt.network.leases.failing import Failures, unsupported
from scheduler.libvirt.network.leases.gates import Gates
from scheduler.libvirt.network.leases.messages import Ask, Fitness, Signer, Vote, digest, seal, unseal
from scheduler.libvirt.network.leases.protocol import LEASE_S, TICK_S, Leases, Memory, Situation
from scheduler.libvirt.network.leases.voters import History
from scheduler.libvirt.network.namespaces import ENVIRONMENT
from scheduler.libvirt.network.sites import Leased
from scheduler.libvirt.network.store import Head
from scheduler.libvirt.wire import pack, unpack

LEAVE_S_MAX: Final = 3.0
COMPLAIN_AFTER_S: Final = 15.0
"""A host that has just booted or joined needs some seconds to get its majority."""

MakeSigner: TypeAlias = Callable[[Path], Signer]
"""Takes `Identity.key_file`."""

log = structlog.get_logger("scheduler.network")


class LeaseRunner:
    """Connects the lease protocol to its socket, its files and the switch.

    Call `configure` and `tick` at the start and after each change of the plan.
    """

    def __init__(
        self, switch: Switch, state_folder: Path, runtime_folder: Path, make_signer: MakeSigner | None = None
    ) -> None:
        self._switch = switch
        self._history_file = state_folder / "voters.json"
        self._memory_file = runtime_folder / "leases"
        self._gates = Gates(switch)
        self._datagrams = Datagrams()
        self._make_signer = make_signer
        self._signer: Signer | None = None
        self._failures = Failures()
        self._leases: Leases | None = None
        self._stored: tuple[History | None, Memory | None] = (None, None)
        self._head = Head(0, Identity(), switch.plan.cluster)
        self._is_confirmed = self._is_leaving = False
        self._things: dict[str, Leased] = {}
        self._versions: dict[str, int] = {}
        self._unsupported: frozenset[str] = frozenset()
        self._able_s = time.monotonic()
        self._problem = ""
        self._converged: Collection[str] = ()
        switch.after_guards = self._gates.adopt

    @property
    def active(self) -> tuple[str, ...]:
        """See `NetworkStatus.active`."""
        sites, problems = self._switch.sites, self._switch.problems
        done = (key for key in self._switch.leased if key in sites and (sites[key].applied or key in problems))
        return tuple(sorted(key for key in done if self._gates.is_open(key)))

    @property
    def problems(self) -> Mapping[str, str]:
        """See `NetworkStatus.problems`."""
        problem = self._problem
        if not problem and self._signer is not None and self._signer.problem:
            problem = f"it cannot sign or check the leases of routers: {self._signer.problem}"
        if not problem and self._versions and time.monotonic() > self._able_s + COMPLAIN_AFTER_S:
            problem = (
                "it can take over no router or load balancer, since too few hosts answer at UDP port"
                f" {self._head.cluster.lease_port}; start or fence the hosts that are down"
            )
        return {**self._gates.problems, **({"": problem} if problem else {})}

    def configure(self, head: Head, devices: Collection[str], *, makes_vlans: bool, is_confirmed: bool) -> None:
        """Take in the switch's plan, and what the host has."""
        plan = self._switch.plan
        things: dict[str, Leased] = {**plan.routers, **plan.balancers}
        self._versions = {
            key: self._versions[key] if self._things.get(key) is thing else digest(pack(thing))
            for key, thing in things.items()
        }
        has_haproxy = not plan.balancers or bool(shutil.which("haproxy", path=ENVIRONMENT["PATH"]))
        self._unsupported = unsupported(plan, devices, makes_vlans=makes_vlans, has_haproxy=has_haproxy)
        self._things = things
        if head.identity != self._head.identity:
            key_file = head.identity.key_file
            self._signer = self._make_signer(Path(key_file)) if self._make_signer and key_file else None
        self._head = head
        self._is_confirmed = is_confirmed

    def tick(self) -> None:
        """Let time pass for the protocol. Afterwards `Switch.leased` is current."""
        switch, cluster, own = self._switch, self._head.cluster, self._switch.own
        if self._leases is None or self._leases.host != switch.host_id:
            if not switch.host_id:
                return
            self._leases = self._restore()
        if self._signer is not None:
            self._signer.refresh()
        addresses = {host.id: (host.address, cluster.lease_port) for host in cluster.hosts if not host.fenced}
        self._problem = ""
        try:
            self._datagrams.bind(addresses.get(switch.host_id))  # the only voter too: a removed host may still ask
        except OSError as error:
            if len(addresses) > 1:
                port = cluster.lease_port
                self._problem = f"it cannot use UDP port {port} for the leases of routers: {error.strerror}"
        now_s = time.monotonic()
        barred = frozenset(host.id for host in cluster.hosts if host.stale_macs)
        is_unable = self._is_leaving or switch.host_id in barred
        situation = Situation(
            frozenset(addresses),
            self._head.serial,
            self._versions,
            Fitness.UNABLE if is_unable else Fitness.DRAINING if own and own.draining else Fitness.READY,
            self._unsupported | self._failures.update(self._versions, self._outcomes(), now_s),
            self._is_confirmed,
            own.fenced_boot if own else "",
            barred,
        )
        outbox = self._leases.tick(situation, now_s)
        if self._leases.is_able or not self._versions:
            self._able_s = now_s
        self._commit(self._leases, [(ask, addresses[host]) for host, ask in outbox])

    def _outcomes(self) -> dict[str, bool]:
        """Whether each set-up has succeeded, with that of its networks. One that is under way is left out."""
        switch, outcomes = self._switch, {}
        failed = switch.problems.keys() | self._gates.problems.keys()
        for key in self._things.keys() & switch.leased:
            if failed and not failed.isdisjoint(("", key, *(each.network_id for each in self._things[key].interfaces))):
                outcomes[key] = False
            elif key in switch.sites and switch.sites[key].applied:
                outcomes[key] = True
        return outcomes

    def _restore(self) -> Leases:
        history, memory = History(), None  # the safe guess: it has voted, and knows neither for whom nor with whom
        if self._leases is None:
            with suppress(Unreadable, OSError):
                found = read_record(self._history_file, History)
                if found is None and not self._memory_file.exists():
                    memory = Memory()
                history = found or history
            with suppress(OSError, ValueError, BaseValidationError):
                memory = unpack(self._memory_file.read_bytes(), Memory)
        leases = Leases(self._switch.host_id, history, memory, time.monotonic(), SystemRandom())
        leases.gates = self._gates.ends_s
        return leases

    def _commit(self, leases: Leases, messages: list[tuple[Ask, Any]] | list[tuple[Vote, Any]]) -> None:
        history, memory = leases.voters.history, leases.memory
        try:
            if history != self._stored[0]:
                write_record(self._history_file, history)
            if memory != self._stored[1]:
                write_file(self._memory_file, pack(memory))
        except OSError as error:
            self._problem = f"it cannot store the leases of routers: {error}"
            memory = Memory(held={key: s for key, s in self._gates.leases.items() if key in leases.held})
        else:
            self._stored = history, memory
            for message, address in messages:
                self._datagrams.send(seal(message, self._head.identity.lease_key, self._signer), address)
        for key in memory.held.keys() ^ self._gates.leases.keys():
            log.info("this host has got a lease" if key in memory.held else "a lease has ended here", id=key)
        self._gates.leases = memory.held
        self._switch.leased = frozenset(memory.held)

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as nursery:
                for work in (self._gates.follow, self._gates.announce, self._converge):
                    nursery.start_soon(_repeat, work)
                while True:
                    self.tick()
                    next_tick_s = time.monotonic() + TICK_S
                    while (left_s := next_tick_s - time.monotonic()) > 0:
                        self._receive(await self._datagrams.receive(left_s))
        finally:
            self._datagrams.bind(None)

    def _receive(self, datagrams: list[tuple[bytes, Any]]) -> None:
        if self._leases is None or not datagrams:
            return
        votes = []
        for datagram, source in datagrams:
            message = unseal(datagram, self._head.identity.lease_key, self._signer)
            if isinstance(message, Ask):
                votes.append((self._leases.answer(message, time.monotonic()), source))
            elif message is not None:
                self._leases.count(message, time.monotonic())
        self._commit(self._leases, votes)

    async def _converge(self) -> None:
        if (leased := self._switch.leased) != self._converged:
            await self._switch.converge()
            self._converged = leased

    async def leave(self, *, hand_over: bool) -> None:
        """Give the leases to other hosts, or renew them so that they outlast a restart. Call it before the agent ends."""
        if (leases := self._leases) is None:
            return
        before, began_s = set(leases.held), time.monotonic()

        def is_done() -> bool:
            is_renewed = min(leases.held.values(), default=math.inf) >= began_s + LEASE_S
            # With two hosts, the other needs this one's vote to take a lease.
            return is_renewed and before - leases.held.keys() <= leases.elsewhere

        self._is_leaving = hand_over
        leases.hurry()
        self.tick()
        async for _ in polls(LEAVE_S_MAX, TICK_S / 5):
            if is_done():
                break
        await self._gates.follow()
        await self._switch.converge()  # always: `_converged` does not show a set-up that is still under way


async def _repeat(work: Callable[[], Awaitable[None]]) -> None:
    while True:
        await work()
        await trio.sleep(TICK_S)
