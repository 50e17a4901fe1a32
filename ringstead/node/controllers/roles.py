"""Asking the controllers of all nodes whether they are active."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node import protocol
from ringstead.node.controllers.stored import StoredControllers
from ringstead.node.record import Member
from ringstead.processes.control import Answer, ask, control_path
from ringstead_common.trio_waiting import polls

ROLE_S_MAX: Final = 3.0
SETTLE_S_MAX: Final = 60.0


@dataclass(frozen=True)
class ControllerState:
    node: str
    address: str
    zone: str
    state: str
    """active, standby or down."""
    failover: str
    """automatic or manual. Empty if it is down, or does not copy its database to the store."""
    text: str


async def ask_local(socket_dir: Path, service: str, operation: str, timeout_s: float, **arguments: Any) -> Answer:
    """Ask a process of this machine. Raises ClusterDown."""
    question = partial(ask, control_path(socket_dir, service), operation, timeout_s, **arguments)
    return await trio.to_thread.run_sync(question, abandon_on_cancel=True)


async def local_role(socket_dir: Path) -> Answer:
    """The role of this machine's controller; empty if none answers."""
    try:
        role = await ask_local(socket_dir, "controller", "controller.role", ROLE_S_MAX)
    except ClusterDown:
        return {}
    return role if "active" in role else {"active": True, "text": "is active"}  # PostgreSQL, or failover = "off"


async def ask_controller(member: Member, key_file: Path, operation: str, **arguments: Any) -> Answer:
    """Ask that node's controller, whether it is active or not. Raises RingsteadError."""
    return await protocol.ask_member(
        member, key_file, {"do": "controller", "operation": operation, "arguments": arguments}
    )


async def list_controllers(store: ObjectStore, members: Sequence[Member], key_file: Path) -> list[ControllerState]:
    """All controllers, also those on dead nodes. Nodes of release 0.3 are left out."""
    roles: dict[Member, Mapping[str, Any]] = {}

    async def ask_role(member: Member) -> None:
        with suppress(RingsteadError), trio.move_on_after(protocol.CONNECT_TIMEOUT_S):
            if role := await protocol.ask_member(member, key_file, {"do": "role"}):
                roles[member] = role

    with suppress(StoreError):
        roles |= {member: {} for member in (await StoredControllers(store).read_degraded()).running(members)}
    async with trio.open_nursery() as nursery:
        for member in roles or members:
            nursery.start_soon(ask_role, member)
    return [_state(member, roles[member]) for member in members if member in roles]


async def settle(store: ObjectStore, members: Sequence[Member], key_file: Path, configured: str = "") -> str:
    """Wait until the controllers follow the policy and one is active. Returns what is still wrong, if that takes too long.

    `configured` is `failover` in node.toml.
    """
    problem = "the store does not answer"
    with trio.move_on_after(SETTLE_S_MAX):
        async for _ in polls(math.inf, 1.0):
            with suppress(StoreError):
                stored = await StoredControllers(store).read()
                modes = (stored.policy, stored.failover(store.cluster.rings[-1], configured))
                states = await list_controllers(store, members, key_file)
                wanted = {one.name for one in stored.chosen(members)} | {one.node for one in states}
                if late := wanted - {one.node for one in states if one.failover in modes}:
                    problem = f"the controller of {', '.join(sorted(late))} is not ready"
                elif all(one.state != "active" for one in states):
                    problem = "no controller is active"
                else:
                    return ""
    return problem


def _state(member: Member, role: Mapping[str, Any]) -> ControllerState:
    state, at = "down" if not role else "active" if role["active"] else "standby", member.place
    text = role.get("text", "does not answer")
    return ControllerState(member.name, at.address, at.zone_name, state, role.get("failover", ""), text)
