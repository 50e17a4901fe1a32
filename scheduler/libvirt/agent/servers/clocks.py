"""Setting a guest's clock after a pause, through its agent.

Problem: a paused guest's clock stands still. NTP needs long to correct that, and many guests have none.

Idea: compare the guest's clock with the host's. So pauses that are too short to matter are made up for once they add up.

Invariant: a clock is only set forward, and by no more than the pause can have lasted. The host's own clock may be wrong.
"""

from __future__ import annotations

import time
from typing import Final

import structlog

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.guests import has_agent

LAG_S_MIN: Final = 1.0
"""A clock that is less far behind is left alone."""

log = structlog.get_logger("scheduler.agent")


def is_left_behind(lag_s: float, paused_s_max: float) -> bool:
    """Tell whether a pause explains that a clock is so far behind the host's, and whether that is worth a step."""
    return LAG_S_MIN <= lag_s <= paused_s_max


async def advance_clock(host: Host, domain: Domain, paused_s_max: float) -> None:
    """Set the clock of a guest that was paused for at most so long, if it has an agent. A failure is only logged."""
    try:
        if await host.libvirt.call(has_agent, domain):
            await host.libvirt.call_guest(domain, _advance, domain, paused_s_max)
    except HypervisorError as error:
        log.warning("a guest's clock may be behind", domain=domain.name(), reason=str(error))


def _advance(domain: Domain, paused_s_max: float) -> None:
    """Read the guest's clock, and set it if the pause has left it behind. Blocks."""
    told = domain.getTime()
    lag_s = time.time() - told["seconds"] - told["nseconds"] / 1e9
    if is_left_behind(lag_s, paused_s_max):
        seconds, nanoseconds = divmod(time.time_ns(), 10**9)
        domain.setTime({"seconds": seconds, "nseconds": nanoseconds})
        log.info("a guest's clock is set", domain=domain.name(), lag_s=round(lag_s, 1))
