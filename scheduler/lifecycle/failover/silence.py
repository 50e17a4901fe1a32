"""When the controller may fence a host by itself. Pure.

Problem: fencing ends every guest of a host. Most silences are not the host's death: its agent or libvirt restarts, a switch
fails, or the controller itself is cut off, or was stopped for a while.

Idea: silence is not the time since the last answer. It is added up, look by look, and starts again at any doubt: whenever
the machine shows a sign of life, and whenever the hosts that answer are no majority. A controller that starts knows no
silence. So no clock that jumps, and no single look, can fence a host.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import HostFacts

STEP_S_MAX: Final = 20.0
"""The most that one poll adds. After a longer gap the controller has not been watching."""


@dataclass(frozen=True, slots=True)
class Silence:
    """The silence of one host that does not answer. `obstacle` says why it is not fenced now; empty if it is to be."""

    counted_s: float | None = None
    """None before the first poll without a doubt."""
    obstacle: str = "it has only just stopped answering"


@dataclass(frozen=True, slots=True)
class PollResult:
    """What one poll has found.

    hosts         all of its pool
    restartable   whether a server that ran on the host could run elsewhere now
    """

    hosts: Sequence[HostFacts]
    signs: Signs
    in_maintenance: bool
    restartable: bool


def after_poll(before: Silence, poll: PollResult, elapsed_s: float, fence_after_s: float) -> Silence:
    """The silence of a host that is not live, `elapsed_s` after the previous look."""
    expected = [host for host in poll.hosts if not host.fenced]
    answering = sum(host.live for host in expected)
    if poll.signs is not Signs.NONE:
        return Silence(None, poll.signs.value)
    if 2 * answering <= len(expected):
        return Silence(None, f"only {answering} of {len(expected)} hosts answer, so the controller may be cut off")
    if poll.in_maintenance:
        return Silence(None, "it is in maintenance")
    counted_s = 0.0 if before.counted_s is None else before.counted_s + min(max(elapsed_s, 0.0), STEP_S_MAX)
    if not poll.restartable:
        return Silence(counted_s, "none of its running servers could restart elsewhere")
    if counted_s < fence_after_s:
        return Silence(counted_s, f"it has been silent for {counted_s:.0f} of {fence_after_s:.0f} s")
    return Silence(counted_s, "")
