"""Why a server that should run does not, and how its guest last ended. Plain values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class StallReason(StrEnum):
    """The values are shown in lists."""

    NO_MAJORITY = "no majority"
    NO_DISK_SERVICE = "disk service down"
    STORAGE_FULL = "storage full"
    NO_ORIGIN = "backup not there"
    DISK_ERROR = "disk error"
    NO_STORAGE = "storage not there"
    CRASH_LOOP = "crashed repeatedly"
    START_ORDER = "start order"
    HOST_SHUTDOWN = "host shuts down"


_WHILE_OFF = (StallReason.NO_STORAGE, StallReason.CRASH_LOOP, StallReason.START_ORDER, StallReason.HOST_SHUTDOWN)


@dataclass(frozen=True, slots=True)
class Stall:
    """A wait that ends by itself when its cause does. The server's record stays active meanwhile."""

    reason: StallReason
    text: str
    """The cause and what ends it, for people."""

    @property
    def is_paused(self) -> bool:
        """Whether the guest keeps its memory. Otherwise it is off, and waits to be started."""
        return self.reason not in _WHILE_OFF

    @property
    def label(self) -> str:
        """What lists show in place of the state, such as `paused (storage full)`."""
        return f"{'paused' if self.is_paused else 'waiting'} ({self.reason})"

    def without_names(self) -> Stall:
        """The stall for members of a project. The name of a local storage contains its host's."""
        return Stall(self.reason, "it goes on by itself when the cause has ended; an administrator sees more")


class Ending(StrEnum):
    """Why a VM is off."""

    UNKNOWN = ""
    ORDERLY = "orderly"
    """It was shut down or stopped since its host booted."""
    FAILURE = "failure"
    """Its process has crashed, or its host has lost power or was shut down."""
