"""What a drill has seen, and the report on it. Pure. Times count from the beginning of the cut."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

NOTICED_S: Final = 3.0
"""A shorter gap between answers is no interruption: probes are a second apart."""


@dataclass
class Requests:
    """The requests of one client."""

    count: int = 0
    failed_count: int = 0
    slowest_s: float = 0.0
    answered_s: float = 0.0
    """When the last one succeeded."""
    gap: tuple[float, float] = (0.0, 0.0)
    """The beginning and the end of the longest time without a success."""

    def add(self, began_s: float, ended_s: float, *, ok: bool) -> None:
        self.count += 1
        self.failed_count += not ok
        self.slowest_s = max(self.slowest_s, ended_s - began_s)
        if ended_s - self.answered_s > self.gap_s:
            self.gap = self.answered_s, ended_s
        if ok:
            self.answered_s = ended_s

    @property
    def gap_s(self) -> float:
        """The length of `gap`."""
        return self.gap[1] - self.gap[0]


@dataclass
class Workload:
    """A server or router that ran before the cut."""

    name: str
    first_host: str
    host: str = ""
    """Where it was last seen running."""
    was_down: bool = False
    back_s: float | None = 0.0
    """Since when it has run without a break; None while it does not run."""

    def see(self, host: str, now_s: float, cut_off: Collection[str]) -> None:
        """`host` is empty unless it runs. What the controller still believes of hosts that are `cut_off` does not count."""
        if not host or host in cut_off:
            self.was_down = True
            self.back_s = None
            return
        if self.back_s is None:
            self.back_s = now_s
        self.host = host


@dataclass
class Rehearsal:
    cut_s: float = 0.0
    """How long the cut lasted."""
    ended_early: str = ""
    """Why, if it did."""
    clients: dict[str, Requests] = field(default_factory=dict)
    servers: dict[str, Workload] = field(default_factory=dict)
    routers: dict[str, Workload] = field(default_factory=dict)
    disks: dict[str, int] = field(default_factory=dict)
    """The most ring disks that were in each state."""
    recovered_s: float | None = None
    """When the cluster was as healthy as before."""
    left_over: str = ""
    """What was still wrong at the end, if it has not recovered."""

    def lines(self) -> Iterator[tuple[str, str, bool]]:
        """Each has a subject, a result, and whether that is as it should be."""
        if self.ended_early:
            yield "cut", f"ended early, because {self.ended_early}", False
        for title, requests in self.clients.items():
            yield title, *self._of_client(requests, may_fail=title != "objects")
        yield from self._of_workloads("servers", self.servers, "restarted on")
        yield from self._of_workloads("routers", self.routers, "seen on")
        if any(self.disks.values()):
            degraded, stalled = self.disks.get("degraded", 0), self.disks.get("stalled", 0)
            yield "ring disks", f"{degraded:,} went on with two copies, {stalled:,} had to wait", not stalled
        if self.recovered_s is None:
            yield "recovery", f"not complete: {self.left_over}", False
        else:
            yield (
                "recovery",
                f"all copies and services were back {self.recovered_s - self.cut_s:.0f} s after the cut",
                True,
            )

    def _of_client(self, requests: Requests, *, may_fail: bool) -> tuple[str, bool]:
        if not may_fail:
            text = f"{requests.count:,} writes and reads, {requests.failed_count:,} failed"
            return f"{text}, the slowest took {requests.slowest_s:.1f} s", not requests.failed_count
        if not requests.failed_count and requests.gap_s < NOTICED_S:
            return "answered throughout", True
        needed_zone = bool(requests.failed_count) and requests.gap[0] < self.cut_s <= requests.gap[1]
        return (
            f"no answer for {requests.gap_s:.0f} s{', until the zone was back' if needed_zone else ''}",
            not needed_zone,
        )

    def _of_workloads(
        self, title: str, workloads: Mapping[str, Workload], verb: str
    ) -> Iterator[tuple[str, str, bool]]:
        hit = sorted((each for each in workloads.values() if each.was_down), key=lambda each: each.name)
        for each in hit:
            if each.back_s is None:
                yield title, f"{each.name} is still down", False
            else:
                how = "ran again on" if each.host == each.first_host else verb
                late = ", only once the zone was back" if each.back_s > self.cut_s else ""
                yield title, f"{each.name} {how} {each.host} after {each.back_s:.0f} s{late}", not late
        if count := len(workloads) - len(hit):
            yield title, f"{count:,} kept running", True
