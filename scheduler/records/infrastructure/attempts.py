"""What is remembered about work beyond a controller's death. See `scheduler.leases.attempts`."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class AttemptRecord:
    """Work that a controller is running, or that controllers have died in.

    id            the kind of work and its key, such as `task/12`
    holder        the controller whose death would count against it now; empty if none would
    request       what the work's owner last asked for. Another request starts the count again
    death_count   how many controllers have died in it since its last progress
    """

    id: str
    holder: str
    request: str
    death_count: int
