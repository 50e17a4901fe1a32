"""Which servers fail over although their host's agent answers.

Problem: a host's disk service, or its network for the ring, can stay down while its agent works. The host is not lost, and
its guests would wait for good. That no other host hears its disk service proves nothing: its own calls may still get out.

Idea: the host itself says which guests it has paused for their disks. Such a server is *stalled* while another host reaches
all those disks. It fails over once that has lasted for longer than any restart of a service. `judge` is pure.

Rejected: calling the host lost. Its guests with other disks work, and so do calls to it.

Invariants:
- A guest that its host does not report as waiting is never restarted.
- Time counts only while another host could run the server. So the count starts again after a cut that hit all hosts.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.calls.ring import ListSilentHosts
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.losses import ANSWER_S_MAX, STOPPED_S_MAX, TURNED_OFF, ask_ring_hosts
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.ring_report import reaches_disks, waits_for_ring
from scheduler.libvirt.view import Placed, View

POLL_S: Final = 2.0
GRACE_S: Final = 45.0
"""Added to the time after which a silent host is lost. A paused guest still has its memory, so waiting is worth more here.
Idle guests pause after 30 s, and have done so by then. So a host's servers leave together, in their start order."""


@dataclass(frozen=True)
class HostStall:
    """An unbroken period in which a host has had stalled servers, by trio's clock."""

    since_s: float
    excused_s: float
    """When its disk service last counted as stopped in order. Otherwise `since_s`."""
    is_excused: bool = False


def is_stalled(view: View, placed: Placed) -> bool:
    """Whether a server waits for its disks on a host that answers, while another host reaches them."""
    if placed.report.stall is None or not view.is_live(placed.host):
        return False
    if not waits_for_ring(placed.report, view.ring_report(placed.host)):
        return False
    return any(reaches_disks(placed.vm, view.ring_report(host, placed.vm)) for host in view.hosts if view.is_live(host))


def judge(stall: HostStall, server_since_s: float, now_s: float, after_s: float) -> str:
    """Say why a stalled server stays; empty if it fails over. `after_s` is `RingSettings.failover_after_s`."""
    if not after_s:
        return TURNED_OFF
    wait_s = after_s + GRACE_S
    is_overdue = now_s - stall.since_s >= max(STOPPED_S_MAX, wait_s)
    if stall.is_excused and not is_overdue:
        return "its host's disk service was stopped in order"
    has_host_waited = is_overdue or now_s - stall.excused_s >= wait_s
    if not has_host_waited or now_s - server_since_s < after_s:
        return f"its host has {wait_s:.0f} s to reach its disks again"
    return ""


class StallDetector:
    """Keeps `verdicts` current. It calls nobody while no server is stalled."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self.verdicts: Mapping[str, str] = {}
        """See `FailoverVerbs.stalled`."""
        self._stalls: dict[str, HostStall] = {}
        self._since_s: dict[tuple[str, str], float] = {}
        """By host and server."""

    async def run(self) -> None:
        calm: View | None = None
        while True:
            await trio.sleep(POLL_S)
            if (view := self._hosts.view) is not calm:
                with suppress(HypervisorError):
                    await self._poll(view)
                calm = None if self._since_s else view

    async def _poll(self, view: View) -> None:
        now_s = trio.current_time()
        found = [(placed.host, key) for key, placed in view.vms.items() if is_stalled(view, placed)]
        self._since_s = {each: self._since_s.get(each, now_s) for each in found}
        self._stalls = {host: self._stalls.get(host, HostStall(now_s, now_s)) for host, _ in found}
        self.verdicts = {key: self.verdicts[key] for _, key in found if key in self.verdicts}
        if not found:
            return
        after_s = (await Ring(self._hosts).settings()).failover_after_s
        reports = await ask_ring_hosts(self._hosts, ListSilentHosts(), ANSWER_S_MAX)
        if not reports:
            return
        for host, stall in list(self._stalls.items()):
            is_excused = any(host in report.stopped for _, report in reports)
            self._stalls[host] = HostStall(stall.since_s, now_s if is_excused else stall.excused_s, is_excused)
        self.verdicts = {
            key: judge(self._stalls[host], self._since_s[host, key], now_s, after_s) for host, key in found
        }
