"""When a host pauses, resumes or destroys a guest whose disks are on the ring. Pure.

Problem: a host that is cut off cannot tell whether its servers restart elsewhere. An idle guest would never notice, and
would answer on the network beside its successor.

Idea: without a majority of each disk, the host pauses the guest before a takeover can begin. The disks' epochs protect the
data whatever the clocks do, so the times here only limit what an old guest can say.

Rejected: destroying the guest, or rebooting the host by a watchdog. A cut that hits all hosts would then restart everything.

Invariants:
- A guest is resumed only after majorities of all its disks have named this host as their holder.
- A guest is destroyed only after a majority of one disk has said otherwise.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, StrEnum
from typing import Final


class DiskAccess(StrEnum):
    """What a host knows of a guest's disk, worst first."""

    TAKEN = "taken"
    """A majority says that it is deleted, or that another host or server has it."""
    NO_MAJORITY = "no majority"
    NO_SERVICE = "no service"
    """This host's own disk service does not answer."""
    FULL = "full"
    NO_ORIGIN = "no origin"
    """A read waits for a block that the disk has not fetched from its backup yet."""
    HELD = "held"


class GuestAction(Enum):
    NONE = "none"
    PAUSE = "pause"
    RESUME = "resume"
    DESTROY = "destroy"


PAUSE_AFTER_S: Final = {
    DiskAccess.NO_MAJORITY: 4.0,
    DiskAccess.FULL: 4.0,
    DiskAccess.NO_ORIGIN: 4.0,
    DiskAccess.NO_SERVICE: 30.0,
}
"""The disk service needs 3 to 7 s more to notice a cut. Its own restart must not pause an idle guest."""


def worst(disks: Collection[DiskAccess]) -> DiskAccess:
    """The access that decides for a guest with these disks."""
    return next((each for each in DiskAccess if each in disks), DiskAccess.HELD)


def decide(access: DiskAccess, lasted_s: float, *, is_stalled: bool) -> GuestAction:
    """Decide whether to pause, resume or destroy a guest.

    `access` has been the same for `lasted_s`. `is_stalled`: the host or QEMU has paused the guest, and not its user.
    """
    if access is DiskAccess.TAKEN:
        return GuestAction.DESTROY
    if access is DiskAccess.HELD:
        return GuestAction.RESUME if is_stalled else GuestAction.NONE
    return GuestAction.PAUSE if not is_stalled and lasted_s >= PAUSE_AFTER_S[access] else GuestAction.NONE
