"""Passes a change of the network plan on to the other hosts, so that it costs the controller one call."""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.calls.networks import RelayPlan
from scheduler.libvirt.wire import Access, Agent, KeptConnections


class Relay(Protocol):
    """What a host needs for it."""

    access: Access
    kept: KeptConnections


async def relay_plan(host: Relay, call: RelayPlan, channel: Channel) -> dict[str, bytes]:
    """See `RelayPlan`. A failure is not reported: the controller calls that host itself, and learns it then."""
    answers = {}

    async def send(agent: Agent) -> None:
        with suppress(HypervisorError):
            answers[agent.name] = await agent.call_packed(call.call, host.kept)

    with trio.move_on_after(call.within_s):
        async with trio.open_nursery() as nursery:
            for name, address in call.addresses.items():
                nursery.start_soon(send, Agent(name, address, host.access))
    return answers
