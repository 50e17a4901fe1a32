"""The controller's judgement as it travels to other nodes. It grows with the hosts, and not with the servers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.pools.safety.ring import Loss


@dataclass(frozen=True, slots=True)
class Concern:
    """Something that an operator should know. `kind` and `subject` stay the same for as long as it lasts."""

    kind: str
    subject: str
    text: str
    remedy: str
    is_advice: bool = False
    """Nothing has failed, and the operator may have chosen it."""


@dataclass(frozen=True, slots=True)
class StorageSpace:
    """The physical space of one VM storage."""

    id: str
    name: str
    size_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True)
class CloudHealth:
    """The state of hosts, servers, routers, load balancers, VM storage, backups and databases."""

    concerns: tuple[Concern, ...] = ()
    unknown: tuple[str, ...] = ()
    """The kinds of which there may be more concerns than those listed."""
    counts: Mapping[str, int] = field(default_factory=dict)
    """Counts of servers: `running`, `down`, `paused`, `unknown`, `single_copy`, and of the latter `no_backup`."""
    totals: Mapping[str, int] = field(default_factory=dict)
    """Counts of other things, for metrics, such as `routers_down` and `backups_failing`."""
    room: str = ""
    """Which loss the remaining hosts have room for; empty if no server would restart."""
    without_room: Mapping[str, int] = field(default_factory=dict)
    """How many servers would find no host after the worst loss of a `host`, and of a `zone`."""
    storages: tuple[StorageSpace, ...] = ()
    maintenance: tuple[str, ...] = ()
    """The addresses of the hosts in maintenance."""
    held_tasks: int = 0
    pool_problems: Mapping[str, str] = field(default_factory=dict)

    @property
    def text(self) -> str:
        """Such as `9 running, 1 down; no room to lose a zone`. Empty if no server should run."""
        states = ("running", "down", "paused", "unknown")
        counts = ", ".join(f"{count:,} {state}" for state in states if (count := self.counts.get(state)))
        return "; ".join(filter(None, (counts, self.room)))


@dataclass(frozen=True, slots=True)
class CloudLoss:
    """What would happen if some hosts lost power. `servers` is harmless if all that run there would restart."""

    guests: int
    """How many servers run there."""
    servers: Loss
    routers: Loss
    """With the load balancers."""
    ring_disks: Loss | None
    without_room: int
    """How many of the guests only lack a host."""
