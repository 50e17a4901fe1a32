"""What the devices and this machine's processes say of themselves now. All visitors share one survey a second."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import trio

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import NO_CENSUS, BodyCounts, Census, Held
from proxy.monitoring.health.census import CensusTaker
from proxy.monitoring.health.clocks import with_clocks
from proxy.monitoring.health.names import Names
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from proxy.store.cache import Cache
from ring.ring import Ring
from ring.topology import Device, tier_name
from ringstead.api.console.frame.view import Badge, Cell, Meter, Refused, Tone
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from ringstead.processes.findings import of_all_silent, with_findings
from ringstead.processes.liveness import SilentService, silent_services
from ringstead.settings.sizes import size_text
from storage_node.wire.operations import Statistics

FRESH_S: Final = 1.0
ASK_S_MAX: Final = 3.0
ORDER_S_MAX: Final = 120.0
"""Releasing a device replays its log."""
TONES: Final[Mapping[Level, Tone]] = {
    Level.WELL: "good",
    Level.ATTENTION: "warn",
    Level.FEWER_COPIES: "warn",
    Level.FAILING: "bad",
}


@dataclass(frozen=True, slots=True)
class Disk:
    """A device of the rings in force. `figures` is None if it does not answer."""

    device: Device
    title: str
    figures: Statistics | None
    fragments: Held = field(default_factory=Held)

    @property
    def zone(self) -> str:
        """A name such as `r1z2`."""
        return tier_name(self.device.tiers[1])

    @property
    def used_bytes(self) -> int:
        """The bytes that Ringstead's data takes."""
        return self.figures.log_bytes + self.figures.blob_bytes if self.figures else 0

    @property
    def state(self) -> Badge:
        """The words are those of `ringstead status`."""
        if self.figures is None or self.figures.fenced:
            return Badge("fenced" if self.figures else "down", "bad")
        if self.figures.full:
            return Badge("full", "warn")
        return Badge("filling", "busy") if self.figures.filling else Badge("up", "good")

    @property
    def usage(self) -> Cell:
        """The usage of the disk's file system."""
        if self.figures is None or not self.figures.total_bytes:
            return ""
        return Meter(
            1 - self.figures.free_bytes / self.figures.total_bytes, f"{size_text(self.figures.free_bytes)} free"
        )


@dataclass(frozen=True, slots=True)
class Survey:
    """`daemons` and `processes` are as their control sockets describe them; empty where those don't answer."""

    rings: Sequence[Ring]
    disks: Sequence[Disk]
    states: Mapping[int, DeviceState]
    verdict: HealthVerdict
    daemons: Mapping[str, Any]
    processes: Sequence[Mapping[str, Any]]
    census: Census = NO_CENSUS
    """Its counts are those of this machine's daemons."""
    silent: Sequence[SilentService] = ()
    """The processes of this machine that exist and don't answer."""

    @property
    def unmeasured(self) -> set[int]:
        """The ids of the devices that don't answer, or may lack some of their data."""
        return {disk.device.id for disk in self.disks if disk.figures is None or disk.figures.filling}

    def process_state(self, process: Mapping[str, Any]) -> str:
        """The state of one of `processes`. The supervisor calls a process ready as long as it exists."""
        if process.get("suspended"):
            return "paused"
        return "not answering" if any(one.name == process["name"] for one in self.silent) else str(process["state"])


async def survey(visit: Visit) -> Survey:
    """A survey that is at most FRESH_S old."""
    return await visit.shared(_cache).get("", lambda _: _take(visit.backend, visit.shared(_taker)))


async def order(visit: Visit, process: str, operation: str, /, **arguments: Any) -> dict[str, Any]:
    """Tell a process of this machine to do something. Raises Refused, ClusterDown."""
    path = control_path(visit.backend.proxy.socket_dir, process)
    answer = await trio.to_thread.run_sync(partial(ask, path, operation, ORDER_S_MAX, **arguments))
    visit.shared(_cache).forget("")
    if "error" in answer:
        raise Refused(str(answer["error"]), 409)
    return answer


async def inquire(backend: Backend, process: str, operation: str = "status") -> dict[str, Any]:
    """What a process of this machine says; nothing if it does not answer."""
    try:
        return await trio.to_thread.run_sync(ask, control_path(backend.proxy.socket_dir, process), operation, ASK_S_MAX)
    except ClusterDown:
        return {}


def sentence(text: str) -> str:
    """A clause of the command line as a sentence. One that begins with a name such as z1 keeps its case."""
    return text and (text[0].upper() if text.partition(" ")[0].isalpha() else text[0]) + text[1:] + "."


def as_sentence(text: str) -> str:
    """Faults and problems come with or without a full stop."""
    return sentence(text.removesuffix("."))


def _cache(backend: Backend) -> Cache[Survey]:
    return Cache(time.monotonic, FRESH_S)


def _taker(backend: Backend) -> CensusTaker:
    return CensusTaker(backend.store)


async def _take(backend: Backend, taker: CensusTaker) -> Survey:
    """The processes are probed meanwhile, so that the waits for a hanging one don't add up."""
    silent: list[SilentService] = []

    async def probe() -> None:
        silent.extend(await silent_services(backend.proxy.socket_dir))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(probe)
        found = await _ask_all(backend, taker)
    verdict, _ = with_findings(found.verdict, of_all_silent(silent, backend.proxy.title))
    return replace(found, verdict=verdict, silent=silent)


async def _ask_all(backend: Backend, taker: CensusTaker) -> Survey:
    daemons = (await inquire(backend, "daemons")).get("daemons", {})
    processes = (await inquire(backend, "supervisor")).get("services", [])
    problem = (await inquire(backend, backend.proxy.title, "statistics")).get("ring_problem", "")
    cluster = backend.cluster
    rings, devices = cluster.rings, sorted((one.device for one in cluster.replicas.values()), key=lambda one: one.tiers)
    answers = await ask_statistics(cluster, ASK_S_MAX)
    states, names = states_of(cluster, answers), Names(devices)
    unsettled = daemons.get("replicator", {}).get("statistics", {}).get("backlog", 0)
    census = replace(await taker.take(up_in(states), sizes=True), counts=BodyCounts.of_daemons(daemons))
    verdict = await trio.to_thread.run_sync(
        partial(judge, rings, states, unsettled=unsettled, problem=problem, census=census)
    )
    disks = [
        Disk(device, names.device(device), answers.get(device.id), census.held_by(device.id)) for device in devices
    ]
    return Survey(rings, disks, states, with_clocks(verdict, cluster.time.report()), daemons, processes, census)
