"""What `status`, `node may-stop` and the console know about disks on the ring.

Problem: only an active controller judges those disks, and it may run on another node, or nowhere.

Idea: each machine tells what it knows as `News`, and nodes pass that on in their reports. A host can tell from its own
folder that the cluster has the ring. So a controller that is down makes the disks unknown, instead of absent.

Invariant: the verdict does not speak of all data while a disk lacks a copy, or may lack one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from proxy.monitoring.health.verdict import HealthVerdict, Level
from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from ringstead.processes.findings import Finding
from ringstead.processes.host_notes import noted_hosts

if TYPE_CHECKING:  # clusters without hosts never load the scheduler
    from scheduler.pools.safety.ring import RingHealth

News: TypeAlias = Mapping[str, Any] | None
"""A `RingHealth` as JSON. Empty: the cluster has the ring, and nothing more is known here. None: no ring is known here."""

ASK_S_MAX: Final = 2.0
_LEVELS: Final = {"safe": Level.ATTENTION, "fetching": Level.ATTENTION, "stalled": Level.FAILING}


def controller_news(socket_dir: Path) -> News:
    """Ask this machine's controller about the disks on the ring, if it is active. Blocks."""
    try:
        answer = ask(control_path(socket_dir, "controller"), "request", ASK_S_MAX, type="ShowRingHealth")
    except ClusterDown:
        return None
    news: News = answer.get("answer")
    return news


def host_news(folders: Iterable[Path]) -> News:
    for folder in folders:
        from scheduler.libvirt.calls.ring import CONFIG_FILE, FOLDER

        if (folder / FOLDER / CONFIG_FILE).exists():
            return {}
    return None


def local_news(socket_dir: Path, data: Path, *, ask_controller: bool = True) -> list[News]:
    """All that this machine knows, without its node's agent. Blocks."""
    folders = [*noted_hosts(socket_dir), *hosts_of_up(data)]
    return [controller_news(socket_dir) if ask_controller else None, host_news(folders)]


def hosts_of_up(data: Path) -> Iterable[Path]:
    """The folders of the hosts that `ringstead up` runs in this data directory."""
    return data.glob("hosts/*/compute")


def health_of(news: Iterable[News]) -> RingHealth | None:
    """The best that any machine knows. None if the cluster has no ring."""
    told = [each for each in news if each is not None]
    if not told:
        return None
    from cattrs import structure

    from scheduler.pools.safety.disks import Safety
    from scheduler.pools.safety.ring import RingHealth, Trouble

    if best := max(told, key=lambda each: (bool(each), each.get("known"))):
        return structure(best, RingHealth)
    text = "the state of the ring disks is unknown: no controller reports them"
    remedy = "see `ringstead controller status` and `ringstead host list`"
    return RingHealth(False, troubles=(Trouble(Safety.UNKNOWN, text, remedy),))


def is_host(address: str, news: Iterable[News]) -> bool:
    """Whether the controller knows a disk service at this address."""
    health = health_of(news)
    return health is not None and address in health.stops


def ring_findings(health: RingHealth | None) -> list[Finding]:
    """Turn the troubles of disks on the ring into findings, with the levels that objects in the same state have."""
    troubles = health.troubles if health else ()
    return [
        Finding(
            _LEVELS.get(each.state.value, Level.FEWER_COPIES),
            each.text,
            each.remedy,
            "ring-disks",
            each.subject or each.state.value,
        )
        for each in troubles
    ]


def of_objects_only(verdict: HealthVerdict, findings: Sequence[Finding]) -> HealthVerdict:
    """The store's verdict, which must not say "all data" beside findings about the copies of disks."""
    of_ring = (one for one in findings if one.kind == "ring-disks")
    lacks_copies = any(one.level > Level.ATTENTION or one.subject == "fetching" for one in of_ring)
    if lacks_copies or any(one.kind.startswith("single-copy") for one in findings):
        return replace(verdict, text=verdict.text.replace("all data has", "every object has"))
    return verdict
