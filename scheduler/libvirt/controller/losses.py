"""Which silent hosts are lost, so that their servers on the ring restart elsewhere.

Problem: a silent agent proves little. It may hang or restart, or the controller may be cut off. The kernel proves little
too: it answers while all processes are killed or frozen.

Idea: a guest on the ring cannot work without its host's disk service. So ask the other hosts how long they have not heard
that service. The kernel's answer counts only after the service has announced an orderly stop. `judge` is pure.

Invariant: a wrong verdict costs a restart and no data. The disks' epochs shut the old host out.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

import structlog
import trio

from scheduler.drivers.fencing import HostLoss, Outlook
from scheduler.drivers.hypervisor import HostFacts, HypervisorError
from scheduler.libvirt.calls.ring import ListSilentHosts, RingConfig, SilentHosts, listing_problem
from scheduler.libvirt.calls.takeover import Probe
from scheduler.libvirt.controller.hosts import Hosts, Link
from scheduler.libvirt.controller.ring_stores import wanted_stores, watched_hosts
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.probe import PROBE_S
from scheduler.libvirt.ring_disks.witness import count_zones
from scheduler.libvirt.view import View
from scheduler.libvirt.wire import Call

A = TypeVar("A")

POLL_S: Final = 1.0
SETTLED_POLL_S: Final = 5.0
"""While all silent hosts are lost."""
ANSWER_S_MAX: Final = 4.0
STOPPED_S_MAX: Final = 1800.0
"""How long guests wait for a disk service that was stopped in order."""
TURNED_OFF: Final = "failover is turned off; see `ringstead volume ring show`"

log = structlog.get_logger("scheduler.libvirt")


@dataclass(frozen=True)
class Evidence:
    """About a host whose agent is silent."""

    host: str
    reports: Sequence[tuple[HostFacts, SilentHosts]]
    machine_silent_s: float = 0.0
    """How long no other host has reached its kernel. It is counted only after an orderly stop."""

    @property
    def was_stopped(self) -> bool:
        """Whether any host knows of an orderly stop."""
        return any(self.host in report.stopped for _, report in self.reports)

    @property
    def silent_s(self) -> float | None:
        """How long hosts in most zones have not heard it. None if too few say so."""
        by_zone: dict[object, float] = {}
        for facts, report in self.reports:
            if self.host in report.silent_s:
                by_zone[facts.zone] = max(by_zone.get(facts.zone, 0.0), report.silent_s[self.host])
        needed = max((report.zone_count for _, report in self.reports), default=0) // 2 + 1
        return sorted(by_zone.values())[-needed] if len(by_zone) >= needed else None


def judge(evidence: Evidence, after_s: float) -> HostLoss:
    """Whether the host is lost. `after_s` is `RingSettings.failover_after_s`."""
    verdict = partial(HostLoss, was_stopped=evidence.was_stopped)
    if not after_s:
        return verdict(TURNED_OFF)
    if hearing := [facts.name for facts, report in evidence.reports if evidence.host in report.heard]:
        return verdict(f"host {min(hearing)} still hears its disk service, so its guests may be well")
    if (silent_s := evidence.silent_s) is None:
        return verdict("too few other hosts confirm its silence, so the controller may be cut off")
    if silent_s < after_s:
        return verdict(f"it has been silent for {silent_s:.0f} of {after_s:.0f} s")
    if evidence.was_stopped and evidence.machine_silent_s < after_s and silent_s < STOPPED_S_MAX:
        return verdict("its services were stopped in order, and its machine still answers")
    return verdict("")


def outlook(view: View, members: Collection[str], lost: Collection[str]) -> Outlook:
    """Foresee the failure of these hosts, by the rules that the disk services would then apply."""
    stores = wanted_stores(view, (), members, ())
    config = RingConfig(stores, watched=watched_hosts(view, stores, members))
    reports = {host: view.ring_report(host) for host in view.hosts if view.is_live(host) and host not in lost}
    left = {host: report for host, report in reports.items() if report is not None and report.serves}
    _, hears_most = count_zones(config, left.keys())
    if not hears_most and not all(map(view.is_lost, lost)):
        return Outlook("hosts in most zones must confirm the failure, and too few would be left")
    answering = {store.sr for store in stores if store.host in left and store.host in view.reach.get(store.sr, ())}
    if not listing_problem(stores, answering):
        return Outlook()
    return Outlook(unfit=frozenset(host for host, report in left.items() if not report.is_usable))


class LossDetector:
    """Keeps `Link.is_lost` current. It calls nobody while all agents answer."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._verdicts: dict[str, HostLoss] = {}
        self._machine_silent_since_s: dict[str, float] = {}

    def _silent(self) -> dict[str, Link]:
        links = (link for link in self._hosts.links.values() if not link.answers)
        return {link.report.host.uuid: link for link in links if link.report and link.report.ring_config}

    def verdicts(self) -> Mapping[str, HostLoss]:
        """See `FailoverVerbs.losses`."""
        found = ((host, link, self._verdicts.get(host)) for host, link in self._silent().items())
        return {host: verdict for host, link, verdict in found if verdict and (verdict.obstacle or link.is_lost)}

    async def run(self) -> None:
        due_s = 0.0
        while True:
            await trio.sleep(POLL_S)
            if trio.current_time() >= due_s or not all(link.is_lost for link in self._silent().values()):
                with suppress(HypervisorError):
                    await self._poll()
                due_s = trio.current_time() + SETTLED_POLL_S

    async def _poll(self) -> None:
        if not (silent := self._silent()):
            self._verdicts = {}
            self._machine_silent_since_s = {}
            return
        after_s = (await Ring(self._hosts).settings()).failover_after_s
        before = self._machine_silent_since_s
        self._machine_silent_since_s = {}
        async with trio.open_nursery() as nursery:
            for host, link in silent.items():
                if host in self._verdicts and self._verdicts[host].was_stopped:
                    nursery.start_soon(self._probe, link, before.get(host, trio.current_time()))
        reports = await ask_ring_hosts(self._hosts, ListSilentHosts(), ANSWER_S_MAX)
        now_s = trio.current_time()
        self._verdicts = {}
        for host, link in self._silent().items():
            evidence = Evidence(host, reports, now_s - self._machine_silent_since_s.get(host, now_s))
            verdict = self._verdicts[host] = judge(evidence, after_s)
            if not verdict.obstacle and not link.is_lost:
                log.warning("a host is lost", host=link.agent.name)
            self._hosts.set_lost(link, is_lost=not verdict.obstacle)

    async def _probe(self, link: Link, since_s: float) -> None:
        if (report := link.report) is not None:
            answers = await ask_ring_hosts(self._hosts, Probe(report.ring_address), PROBE_S + ANSWER_S_MAX)
            if answers and not any(is_there for _, is_there in answers):
                self._machine_silent_since_s[report.host.uuid] = since_s


async def ask_ring_hosts(hosts: Hosts, call: Call[A], within_s: float) -> list[tuple[HostFacts, A]]:
    """Call the ring's hosts, and return the answers that come in time."""
    found = []

    async def ask(link: Link, facts: HostFacts) -> None:
        with suppress(HypervisorError), trio.move_on_after(within_s):
            found.append((facts, await link.agent.call(call)))

    async with trio.open_nursery() as nursery:
        for link in hosts.links.values():
            if link.answers and link.report and link.report.ring_config:
                nursery.start_soon(ask, link, link.report.host)
    return found
