"""The failures of libvirt hosts. See `scheduler.lifecycle.failover.rejoining`."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HostFailuresRecord:
    """`id` is the host's."""

    id: str
    times_s: tuple[float, ...] = ()
    """When its latest failures were noticed."""
    is_down: bool = False
    """The last one is not over."""
    rejoins: bool = False
    """A fence, and not the operator, has put it into maintenance."""
    is_kept_out: bool = False
    """It was disabled because it failed repeatedly."""
