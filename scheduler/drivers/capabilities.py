"""What a pool's driver may offer beyond `Hypervisor`: backups, consoles, giving VMs back, and marks of tasks.

They are separate protocols so that a driver without them stays a valid `Hypervisor`; asking it for one is `Refused`. The
rules of `scheduler.drivers.hypervisor` hold here too: things are named by our ids, and every verb can be repeated.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from enum import Enum
from typing import Any, Final, Protocol, TypeAlias, cast

import trio

from scheduler.drivers.hypervisor import Hypervisor, Refused
from scheduler.drivers.traits import DiskLimits

BACKUP_DISK: Final = "backup-"
"""How the id of a snapshot begins that a backup reads."""
SCRATCH_DISK: Final = "scratch-"
"""How the id of a disk begins that a task fills before it takes another disk's place, or only for a test."""
LOG_BYTES_MAX: Final = 256 << 10
GUEST_PROGRAM: Final = "/usr/sbin/ringstead-guest"
PROGRAM_BYTES_MAX: Final = 1 << 20

ReadAt: TypeAlias = Callable[[int, int], Awaitable[bytes]]
"""Reads (offset, length) of a disk."""


class Unsupported(Refused):
    """No pool of this kind can do it. A pool check skips the step."""


def is_temporary(disk_id: str) -> bool:
    """Whether a disk, or a test restore's server, has no record: `scheduler.lifecycle.backups.leftovers` removes it."""
    return disk_id.startswith((BACKUP_DISK, SCRATCH_DISK))


def scratch_server_id(scratch: str) -> str:
    """The id of the server that a test restore boots, and of its claim. `scratch` is the task's."""
    return f"{SCRATCH_DISK}{scratch}-vm"


class BackupVerbs(Protocol):
    """Changed block tracking, and what a restore needs."""

    async def track_changes(self, disk_id: str) -> str:
        """Switch tracking on if changed blocks can be read from this pool. Returns why not, or nothing."""
        ...

    async def changed_blocks(self, older: str, newer: str, block_bytes: int) -> list[int]:
        """The blocks that differ between two snapshots of a disk, ascending. Any error means that nobody knows."""
        ...

    def open_snapshot(self, snapshot_id: str) -> AbstractAsyncContextManager[ReadAt]:
        """Open a snapshot for random access."""
        ...

    async def drop_data(self, snapshot_id: str) -> None:
        """Free a snapshot's space. If it has a change log, that stays for `changed_blocks`."""
        ...

    async def replace_disk(self, disk_id: str, scratch_id: str) -> None:
        """The scratch disk becomes that disk, at its place in its halted VM; the old one, if there is one, is deleted.

        The snapshots of both belong to the result. If the scratch disk is a snapshot, it stays one.
        """
        ...

    async def discard(self, disk_id: str) -> None:
        """Delete a temporary disk, unless it is all that an interrupted `replace_disk` has left of a volume."""
        ...

    async def boot_settings(self, server_id: str) -> dict[str, Any]:
        """What a guest needs to boot in another VM: firmware, its variables, virtual hardware."""
        ...

    async def set_boot_settings(self, server_id: str, settings: Mapping[str, Any]) -> None:
        """Give them to a halted server."""
        ...


class Consistency(Enum):
    """The state of the file systems in a snapshot."""

    UNUSED = "unused"
    """No guest was writing to the disks."""
    FROZEN = "frozen"
    NOT_FROZEN = "not frozen"
    """As after a power cut."""


class InstantVerbs(Protocol):
    """What a driver's `BackupVerbs` may offer in addition."""

    async def snapshot_together(self, snapshots: Sequence[tuple[str, str, str]], *, freeze: bool = True) -> Consistency:
        """Snapshot one disk, or several of one server, at one instant, with its file systems frozen if the guest permits.

        Each is given as the arguments of `Hypervisor.snapshot_disk`. A repetition takes them all anew.
        Without `freeze`, the guest is not asked to freeze, except on a host of release 0.4 or earlier.
        """
        ...

    async def refresh(self, server_ids: Iterable[str], disk_ids: Iterable[str]) -> None:
        """Read anew the hosts of these servers and disks, so that the next inventory is fresh for them.

        It is also fresh for the servers' disks. Other hosts' reports are read only if that does not find them.
        """
        ...

    async def boot_settings(self, server_id: str, snapshot_id: str = "") -> dict[str, Any]:
        """Return the server's boot settings like `BackupVerbs.boot_settings`, or as they were at one of its snapshots.

        Raises Gone.
        """
        ...


class ConsoleVerbs(Protocol):
    """Access to the screens of servers."""

    async def connect(self, server_id: str) -> trio.abc.Stream:
        """A connection that speaks RFB, from its first byte. Raises WrongState if the server does not run."""
        ...


class SerialVerbs(Protocol):
    """The first serial port of servers. What a guest writes there is untrusted."""

    async def connect(self, server_id: str) -> trio.abc.Stream:
        """Connect to a server's serial port. It ends an earlier connection. Raises WrongState if the server does not run."""
        ...

    async def log(self, server_id: str) -> bytes:
        """The end of what the guest has written, at most LOG_BYTES_MAX; also while it is halted."""
        ...


class DisownVerbs(Protocol):
    async def disown(self, server_id: str, vm_uuid: str, disk_ids: Collection[str]) -> None:
        """Take this cluster's marks off a server's VM, its NICs, disks and snapshots, and off these other disks."""
        ...


class MarkVerbs(Protocol):
    """A few short texts that the pool keeps for this cluster: see `scheduler.tasks.holds`."""

    refusal: str
    """Why the pool did not permit the last write; empty if it did. Such a write raises nothing."""

    async def read(self) -> Sequence[str]: ...

    async def write(self, mark: str, replaced: Sequence[str]) -> None:
        """Add a new mark, and then remove the `replaced` ones. `read` has been called before."""
        ...


class LimitVerbs(Protocol):
    """Limits on a disk's IOPS and bandwidth."""

    async def set(self, disk_id: str, limits: DiskLimits) -> None:
        """Set a disk's I/O limits.

        They hold at once if a server runs with it, and stay with it wherever it is attached or migrated. The inventory
        reports them as `DiskFacts.limits`. Raises Gone.
        """
        ...


class RevertVerbs(Protocol):
    """A revert with a lease check, so that a stalled controller does not repeat what the task's next holder has done."""

    async def revert(self, server_id: str, snapshot_id: str, require_lease: Callable[[], Awaitable[None]]) -> None:
        """Revert the server to a snapshot, like `Hypervisor.revert_server`.

        `require_lease` raises if the caller has lost its task.

        Raises TryAgain if another revert of the server began after `require_lease` was called.
        """
        ...


class ProgramVerbs(Protocol):
    """One fixed program inside guests, run through their guest agent. What it answers is untrusted."""

    async def run(self, server_id: str, given: bytes, timeout_s: float) -> bytes:
        """Run GUEST_PROGRAM with this input, and return its output, of at most PROGRAM_BYTES_MAX. The input is not logged.

        Raises WrongState if the server does not run; TryAgain if its agent does not answer, or the time is over; and
        Refused if the program is missing, fails or says too much.
        """
        ...


def program_verbs(hypervisor: Hypervisor) -> ProgramVerbs | None:
    return cast("ProgramVerbs | None", getattr(hypervisor, "programs", None))


def revert_verbs(hypervisor: Hypervisor) -> RevertVerbs | None:
    return cast("RevertVerbs | None", getattr(hypervisor, "reverts", None))


def limit_verbs(hypervisor: Hypervisor) -> LimitVerbs | None:
    return cast("LimitVerbs | None", getattr(hypervisor, "limits", None))


def mark_verbs(hypervisor: Hypervisor) -> MarkVerbs | None:
    return cast("MarkVerbs | None", getattr(hypervisor, "task_marks", None))


def serial_verbs(hypervisor: Hypervisor) -> SerialVerbs | None:
    return cast("SerialVerbs | None", getattr(hypervisor, "serial_ports", None))


def backup_verbs(hypervisor: Hypervisor) -> BackupVerbs:
    """Return the driver's verbs for backups. Raises Refused if it has none."""
    return cast("BackupVerbs", _offered(hypervisor, "backups"))


def instant_verbs(hypervisor: Hypervisor) -> InstantVerbs | None:
    verbs = backup_verbs(hypervisor)
    return cast("InstantVerbs", verbs) if hasattr(verbs, "snapshot_together") else None


def console_verbs(hypervisor: Hypervisor) -> ConsoleVerbs:
    """Return the driver's verbs for consoles. Raises Refused if it has none."""
    return cast("ConsoleVerbs", _offered(hypervisor, "consoles"))


def disown_verbs(hypervisor: Hypervisor) -> DisownVerbs:
    """Return the driver's verbs for giving VMs back. Raises Refused if it has none."""
    return cast("DisownVerbs", _offered(hypervisor, "disowning"))


def may_have_unnamed(hypervisor: Hypervisor) -> bool:
    """Whether a pool can have VMs and disks that are `unnamed`. Looking for one costs a fresh inventory."""
    return bool(getattr(hypervisor, "may_have_unnamed", True))


def _offered(hypervisor: Hypervisor, what: str) -> object:
    verbs = getattr(hypervisor, what, None)
    if verbs is None:
        raise Refused(f"pool {hypervisor.name}: its driver does not support {what}")
    return verbs
