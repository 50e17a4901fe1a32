"""What a driver offers if nothing in its pool keeps a silent host from running its guests.

An XCP-ng master checks a host before it lets go of its disks. A libvirt host that does not answer may only have lost its
agent or its network. For a driver with these verbs, the lifecycle calls `Hypervisor.declare_dead` only once the host's
power is known to be off (`scheduler.lifecycle.failover.fencing`). The driver then reports the host as `HostFacts.fenced`,
until it answers again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Protocol, cast

from scheduler.drivers.hypervisor import Hypervisor, VmFacts


class Signs(Enum):
    """What answers of a host that is not live. The values complete a sentence about the host."""

    AGENT = "its agent answers"
    MACHINE = "its machine answers, although its agent does not"
    SEEN_BY_OTHERS = "other hosts reach its machine"
    LEFT = "it has left the cluster or was reinstalled, so its machine may be another host by now"
    NONE = "nothing answers"


class FencingVerbs(Protocol):
    """The verbs for hosts that fail."""

    async def signs_of_life(self, host: str) -> Signs:
        """Probe a host now, from here and from other hosts."""
        ...

    async def take_over(self, server_id: str, host: str) -> VmFacts:
        """Give a fenced host's server to `host`, halted. With all its disks on the ring, its host need only be silent.

        Raises Refused if a disk is not shared, NextHost, WrongState.
        """
        ...


def fencing_verbs(hypervisor: Hypervisor) -> FencingVerbs | None:
    """Return the driver's verbs for fencing, or None if its pool guards its disks itself."""
    return cast("FencingVerbs | None", getattr(hypervisor, "fencing", None))


@dataclass(frozen=True, slots=True)
class HostLoss:
    """The verdict on a silent host. `obstacle` says why it does not count as lost; empty if it does."""

    obstacle: str
    was_stopped: bool = False
    """Its services were stopped in order."""


@dataclass(frozen=True, slots=True)
class Outlook:
    """What the pool could still do if some hosts failed now."""

    obstacle: str = ""
    """Why they would not count as lost."""
    unfit: frozenset[str] = frozenset()
    """The other hosts that could then not use the ring."""


class FailoverVerbs(Protocol):
    """The verbs of a pool whose servers on the ring restart elsewhere by themselves."""

    def losses(self) -> Mapping[str, HostLoss]:
        """The latest verdict on each silent host of the ring, by uuid."""
        ...

    def stalled(self) -> Mapping[str, str]:
        """Return the servers whose host answers, but does not reach their disks while another host does.

        By server id: why it does not fail over yet; empty if it does.
        """
        ...

    def outlook(self, lost: Collection[str]) -> Outlook:
        """Foresee the failure of these hosts, from the last reports."""
        ...

    async def fail_over(self, server_id: str, host: str) -> None:
        """Give a lost host's server, or a stalled one, to `host`, halted. Any other that is halted stays where it is.

        Raises TryAgain while it is too early, WrongState if the server runs, and NextHost.
        """
        ...


def failover_verbs(hypervisor: Hypervisor) -> FailoverVerbs | None:
    return cast("FailoverVerbs | None", getattr(hypervisor, "failover", None))


def is_lost_host(hypervisor: Hypervisor, host: str) -> bool:
    """Whether the host's servers may fail over now."""
    loss = verbs.losses().get(host) if (verbs := failover_verbs(hypervisor)) else None
    return loss is not None and not loss.obstacle
