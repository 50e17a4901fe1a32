"""What a disk service and its workers say to each other. They always run the same code, so none of this is a promise."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.calls.ring import Configure
from scheduler.libvirt.ring_disks.catalog import Listing
from scheduler.libvirt.ring_disks.serving import Work
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Assignment:
    """What a worker is told on its command line."""

    group: str
    number: int
    """The lowest that no other worker of the host has. It names the log."""
    boot: str
    process_count: int
    hatch_fd: int
    listener_fd: int


@dataclass(frozen=True)
class View:
    """What the service knows of the ring, as far as one set goes."""

    generation: int
    configuration: Configure
    listings: tuple[Listing, ...]
    """Of the peers that answer, each with only that set's copies and writer."""
    silent: tuple[str, ...]


@dataclass(frozen=True)
class Follow(Call[None]):
    """Give a worker a newer view. The answer to the first says that it is ready."""

    view: View


@dataclass(frozen=True)
class Adopt(Call[Listing]):
    """Have a worker load the set, which the service has given up."""

    view: View


@dataclass(frozen=True)
class SyncCopies(Call[None]):
    """Have a worker sync the set's copies, so that a handover is short."""

    cancellable = True


@dataclass(frozen=True)
class GiveBack(Call[Listing]):
    """Have a worker give its set up, and answer with its last listing. After TryAgain it still has the set."""


@dataclass(frozen=True)
class End(Call[None]):
    """Have a worker end in order, as a service does. Its copy stays for other hosts' writers for that long."""

    for_peers_s: float


@dataclass(frozen=True)
class ProcessWork:
    """What one process has done."""

    pid: int
    group: str
    """A worker's set; empty for the service."""
    guest_requests: int
    sets: dict[str, Work]


@dataclass(frozen=True)
class ShowWork(Call[ProcessWork]):
    """Ask a worker what it has done."""


@dataclass(frozen=True)
class ListProcesses(Call[tuple[ProcessWork, ...]]):
    """Ask the service what it has done itself, and then each worker that has a set."""


@dataclass(frozen=True)
class ShowSet(Call[View]):
    """Ask the service for a view from fresh listings. The options are those of `Node.refresh`."""

    cancellable = True

    group: str
    silent_too: bool
    hurries: bool


@dataclass(frozen=True)
class TakeTurn(Call[None]):
    """Wait until the host's rate of background work allows a step on that many bytes."""

    cancellable = True

    size_bytes: int
