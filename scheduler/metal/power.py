"""Switching a machine off, which a node must be allowed.

Invariant: one controller stops one node at a time. Two that may each stop may not both.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from scheduler.metal.machines import node_of
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.tasks.machine_services import MachineServices
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import WrongStateForThis

_STOPPING: Final = trio.lowlevel.RunVar[trio.Lock | None]("stopping", None)


def services_of(tools: Tools) -> MachineServices:
    """Return the controller's access to its cluster. Raises WrongStateForThis if it runs without one."""
    if tools.site is None:
        raise WrongStateForThis(
            "machines are checked and installed only by a cluster of nodes; see docs/start/cluster.md"
        )
    return tools.site


async def last_nonce(tools: Tools, machine_id: str) -> str:
    """Return the nonce of the last task that has acted on a machine, from its mark in the store. Empty if none has."""
    if not tools.site:
        return ""
    mark = await tools.site.read_mark(machine_id)
    return mark.partition("/")[0]


async def check_known(tools: Tools, machine: MachineRecord) -> None:
    """Raise WrongStateForThis if a restored database has missed work on the machine. It may have become a node since."""
    if await last_nonce(tools, machine.id) not in ("", *machine.nonces):
        raise WrongStateForThis(
            f"the controller's database is older than the last work on machine {machine.name}; if it is a node, say so "
            "with `ringstead machine set --node`, or else switch it off with --force"
        )


async def check_may_join(services: MachineServices) -> None:
    """Raise WrongStateForThis if a new system would get no join token. Call it before a node is stopped or overwritten."""
    if reason := await services.why_not_invite():
        raise WrongStateForThis(reason)


async def stop_if_allowed(
    tools: Tools,
    machine: MachineRecord,
    stop: Callable[[], Awaitable[None]] | None = None,
    *,
    loses_system: bool = False,
) -> None:
    """Run `stop`, unless the machine is a node that may not lose power. Raises WrongStateForThis and ClusterUnavailable."""
    may_be_node = machine.node or machine.setup.is_invited
    node = None
    if tools.site and may_be_node:
        node = node_of(machine, await tools.site.nodes())
    nodes_lock = _STOPPING.get() or trio.Lock()
    _STOPPING.set(nodes_lock)
    lock = nodes_lock if node else trio.Lock()  # a machine that is no node waits for nobody
    async with lock:
        if node:
            reason = await services_of(tools).why_not_stop(node.name, loses_system=loses_system)
            if reason:
                raise WrongStateForThis(f"machine {machine.name} is node {node.name}, which may not stop: {reason}")
        if stop is not None:
            await stop()
