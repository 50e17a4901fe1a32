"""The hosts that get the network plan, and how many of them get a change with one call.

Problem: every host needs every change, and a hundred calls cost the controller several times as much as the change itself.

Idea: hosts that have the same plan get the same call. One of them, the *relay*, passes it on and collects the answers.

Invariant: a relay only saves calls. A host checks the serial as always, so a late or repeated delivery changes nothing.
A host that has not accepted the change through the relay is called directly.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.network_plan import NetworkPlan
from scheduler.libvirt.calls.networks import ApplyPlan, NetworkStatus, RelayPlan
from scheduler.libvirt.controller.hosts import Link
from scheduler.libvirt.controller.wanted_plan import WantedPlan
from scheduler.libvirt.wire import unpack

RELAYED_MIN: Final = 8
"""Fewer hosts are called directly."""
RELAY_S: Final = 1.5
"""How long a relay waits for the other hosts."""
RELAY_ANSWER_S: Final = 2.5
"""How long the controller waits for the relay."""
DIRECT_S: Final = 60.0
"""How long a host is called directly after a relay has brought no answer from it. A fault delays one change in that time."""


@dataclass
class Recipient:
    """One host. Moments are those of `WantedPlan.moment`."""

    uuid: str
    status: NetworkStatus | None = None
    plan: NetworkPlan | None = None
    """What it has under `status.serial`, if that is known."""
    offered: tuple[int, NetworkPlan] | None = None
    """The digest and the plan of the last change that was sent. It may have that plan although no answer has come."""
    learnt_at: int = 0
    """When a serial was last seen that this process did not send."""
    boot: str = ""
    """The host's boot in which it last accepted a change."""
    tried_at: int = 0
    """When the last attempt began that has ended."""
    done_at: int = 0
    """Like `tried_at`, for one that succeeded."""
    problem: str = ""
    """Why the last attempt failed."""
    answered_s: float = -math.inf
    calling_since_s: float = math.inf
    wake: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    sending: trio.Lock = field(default_factory=trio.Lock)
    """Held during an attempt, by its own task or for a relay."""
    direct_until_s: float = -math.inf
    """Until then it neither is a relay nor gets the plan through one."""
    failed_as_relay_s: float = -math.inf

    def is_pending(self, owner_ids: Collection[str]) -> bool:
        """Whether it last said that one of these routers or load balancers is not finished."""
        return self.status is not None and any(key in owner_ids for key in self.status.pending)


def in_step(recipients: Iterable[Recipient], wanted: WantedPlan, now_s: float) -> list[Recipient]:
    """Return the largest group of idle hosts that have the same plan, and lack the wanted serial."""
    groups = defaultdict[tuple[int, int], list[Recipient]](list)
    for each in recipients:
        if each.plan is None or each.status is None or each.problem or each.learnt_at > wanted.read_at:
            continue
        is_idle = not each.sending.locked() and not each.wake.is_set()
        if is_idle and now_s >= each.direct_until_s and each.status.serial < wanted.serial:
            groups[id(each.plan), each.status.serial].append(each)
    return max(groups.values(), key=len, default=[])


async def send_through_relay(
    call: ApplyPlan, group: Collection[Recipient], links: Mapping[str, Link]
) -> dict[str, NetworkStatus]:
    """Send a call through one of these hosts. Returns the statuses of those that have accepted it, by uuid."""
    relay = min(group, key=lambda each: each.failed_as_relay_s)
    agents = [links[each.uuid].agent for each in group]
    addresses = {agent.name: agent.address for agent in agents}
    answers: Mapping[str, bytes] = {}
    with suppress(HypervisorError), trio.move_on_after(RELAY_ANSWER_S):
        answers = await links[relay.uuid].agent.call(RelayPlan(call.packed, addresses, RELAY_S))
    if 2 * len(answers) < len(group):
        relay.failed_as_relay_s = trio.current_time()
    statuses = {}
    for each, agent in zip(group, agents, strict=True):
        if agent.name not in answers:
            each.direct_until_s = trio.current_time() + DIRECT_S
        elif (status := unpack(answers[agent.name], NetworkStatus)).accepted:
            statuses[each.uuid] = status
    return statuses
