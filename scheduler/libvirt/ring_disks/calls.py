"""Calls between the disk services of two hosts."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.ring_disks.catalog import Listing
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class ListCopies(Call[Listing | None]):
    """Ask for the host's listing. The answer is None if it is still the one that the caller has after `wait_s`."""

    changes = False
    cancellable = True
    keeps_connection = True  # each call about a disk asks all hosts, and a handshake costs more than the answer

    run: int = 0
    generation: int = 0
    wait_s: float = 0.0
    knows_removals: bool = False
    """The caller reads `Listing.removed`, so it needs no `Listing.unchanged`."""


@dataclass(frozen=True)
class Forwarded(Call[None]):
    """One of the agent's calls, for the host that has the disk's writer. It fails if the layout's serial has changed."""

    name: str
    fields: bytes
    group: str
    serial: int


@dataclass(frozen=True)
class Opening:
    """Which disk an NBD client has open, and for whose guest. A tool has no `server_id`."""

    group: str
    uuid: str
    server_id: str = ""


@dataclass(frozen=True)
class ReadThere(Call[bytes]):
    """A read by a host that does not hold the disk: a migration's target, or one whose backup outlasted a migration."""

    changes = False
    cancellable = True

    opening: Opening
    offset: int
    length: int


@dataclass(frozen=True)
class NextDataThere(Call[tuple[int, int] | None]):
    """Ask the host that holds a disk where its next data lies. It is to `Volume.next_data` what `ReadThere` is to a read."""

    changes = False
    cancellable = True

    opening: Opening
    start: int
    end: int


@dataclass(frozen=True)
class PauseWriter(Call[None]):
    """Have a set's writer leave its copies equal, and stay away for `for_s`, while one moves to another process.

    With 0 it goes on. It fails with TryAgain unless all copies are current. Only in data format 5.
    """

    changes = False

    group: str
    for_s: float


@dataclass(frozen=True)
class Stopping(Call[None]):
    """Announce that this run of a host's service ends in order. Its guests wait for the next one."""

    host: str
    run: int
