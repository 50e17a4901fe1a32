"""May this machine be stopped now? Pure.

The health verdict says what clients would experience without it. That is not enough in a rolling restart: the machine that
was restarted before answers again, but lacks the writes that it missed. So every replicator must also have finished a
round that included all running devices, and have left nothing undone.

Fragments need no such round: a thorough census has just seen where they are, and what a device missed or lost is not in it.

A node's disk service stops with it, so each disk on the ring must keep a majority of current copies elsewhere. Guests that
pause meanwhile are named, but do not change the answer: it is about the data.

The command reads rings and devices anew, while running proxies learn of a change seconds later. So a yes counts only if it
is repeated after that time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from proxy.monitoring.health.availability import DOWN, DeviceState, Tables
from proxy.monitoring.health.bodies import NO_CENSUS, Census, unit_of
from proxy.monitoring.health.verdict import Level, judge
from ring.ring import Ring

if TYPE_CHECKING:
    from scheduler.pools.safety.ring import RingHealth

POLL_S: Final = 2.0
CONFIRM_S: Final = 4.0
"""Longer than a ring takes to reach another node (2 s) and to be followed by its proxies (1 s)."""


@dataclass(frozen=True)
class Permission:
    may_stop: bool
    reason: str
    details: tuple[str, ...] = ()
    """What would become of each part of the cluster."""
    is_catching_up: bool = False
    """The no should end by itself: a replicator is at work."""


def may_stop(
    address: str | Sequence[str],
    rings: Sequence[Ring],
    states: Mapping[int, DeviceState],
    replicators: Mapping[str, Mapping[str, Any]],
    census: Census = NO_CENSUS,
) -> Permission:
    """`replicators` has the statistics of nodes' replicators by address; empty ones for those that do not answer."""
    running = {disk.id: disk.node for ring in reversed(rings) for disk in ring.disks if states.get(disk.id, DOWN).up}
    addresses = [address] if isinstance(address, str) else address
    own = {number for number, node in running.items() if node in addresses}
    if not own and running:
        return Permission(True, "none of its disks is in use")
    verdict = judge(rings, {**states, **dict.fromkeys(own, DOWN)}, census=census)
    if verdict.level == Level.FAILING:
        return Permission(False, f"without it, {verdict.text}")
    if not census.finished:
        return Permission(False, "the fragments of storage policies could not be compared in time")
    fewest = sorted(census.fewest(running.keys() - own).items(), key=lambda item: item[1] - item[0].data_count)
    for layout, count in fewest:
        if count < layout.data_count:
            needed = f"{count} of the {layout.data_count} {unit_of(layout)} that they need"
            return Permission(False, f"without it, some objects of {layout} are known to have only {needed}")
    for node, figures in replicators.items():
        if node in running.values() and (reason := _behind(figures, running)):
            return Permission(
                False, f"the replicator of {node} {reason}", is_catching_up=not figures.get("paused", True)
            )
    left = int(Tables(rings).service(states, without=own).copies.min())
    kept = [f"{left} of {verdict.wanted} copies"]
    kept += [f"{count} of {layout.width} {unit_of(layout)} in {layout}" for layout, count in fewest]
    return Permission(True, f"clients are served without it, and all data keeps {', or '.join(kept)}")


def with_ring_disks(objects: Permission, address: str, ring: RingHealth | None) -> Permission:
    """The answer of `may_stop`, with the disks on the ring counted too."""
    if ring is None or not objects.may_stop:
        return objects
    if not ring.known:
        return Permission(False, ring.troubles[0].text)
    loss = ring.stops.get(address) or ring.stops.get("")
    if loss is None or not loss.lines or (loss.harmless and address not in ring.stops):
        return objects
    if not loss.harmless:
        return Permission(False, f"without it, {'; '.join(loss.lines)}")
    reason = objects.reason.replace("all data keeps", "every object keeps").replace(
        "of its disks", "of its object disks"
    )
    return Permission(True, "; ".join((reason, *loss.lines)))


def wait_for_permission(
    ask: Callable[[], Permission],
    wait_s: float,
    *,
    now_s: Callable[[], float],
    pause: Callable[[float], object],
    on_waiting: Callable[[str], object],
) -> Permission:
    """A confirmed yes, or the first no after `wait_s`. `on_waiting` gets each new reason to wait."""
    deadline_s, said = now_s() + wait_s, ""
    while True:
        answer = ask()
        if answer.may_stop:
            pause(CONFIRM_S)
            answer = ask()
        if answer.may_stop or now_s() >= deadline_s:
            return answer
        if answer.reason != said:
            on_waiting(said := answer.reason)
        pause(POLL_S)


def _behind(figures: Mapping[str, Any], running: Mapping[int, str]) -> str:
    if not figures:
        return "does not answer"
    if figures["paused"]:
        return "is paused, so missed writes are not repaired"
    if not figures["rounds"] or running.keys() & set(figures["silent"]):
        return "has not yet compared the disks that came back"
    return f"has partitions to bring up to date ({figures['backlog']:,})" if figures["backlog"] else ""
