"""Calls about the host itself."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.model import Report
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Describe(Call[Report]):
    """All that the host holds, read now. Raises Unreachable while its libvirt does not answer."""

    changes = False


@dataclass(frozen=True)
class AwaitChange(Call[bool]):
    """Whether the report is no longer of that generation, as soon as that is so or after `wait_s`."""

    changes = False
    cancellable = True
    silence_s = 5.0  # this is how a dead host is noticed, and a false alarm only costs a report

    generation: str
    wait_s: float


@dataclass(frozen=True)
class SetEnabled(Call[None]):
    """Whether the host starts and receives VMs."""

    enabled: bool
