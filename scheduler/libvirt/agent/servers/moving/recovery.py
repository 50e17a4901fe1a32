"""Ends the moves that nobody drives any more: after a restart of an agent, or when the other host answers again."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.moving import source, target
from scheduler.libvirt.model import Move

RETRY_S: Final = 1.0

log = structlog.get_logger("scheduler.agent")


async def end_moves(host: Host) -> None:
    logged: dict[str, str] = {}
    while True:
        change = host.next_change
        if not (moves := [(vm.server_id, vm.move) for vm in host.vms if vm.move is not None]):
            logged.clear()
            await change.wait()
            continue
        for server_id, move in moves:
            try:
                if not host.locks[server_id].locked():
                    await _end(host, server_id, move)
            except (HypervisorError, OSError) as error:
                if logged.get(move.move_id) != str(error):
                    logged[move.move_id] = str(error)
                    log.warning("a move cannot be ended yet", server=server_id, reason=str(error))
        await trio.sleep(RETRY_S)


async def _end(host: Host, server_id: str, move: Move) -> None:
    is_arriving = move.target == host.uuid and not move.committed
    if is_arriving and await target.is_awaited(host, server_id, move):
        return
    async with host.locks[server_id]:
        vm = host.vms.find(server_id)
        if vm is None or vm.move is None or vm.move.move_id != move.move_id:
            return
        if move.target == host.uuid:
            has_moved = await target.end(host, server_id, move.move_id, commit=False)
        else:
            has_moved = await source.end(host, vm)
    log.info("an interrupted move has ended", server=vm.name, moved=has_moved)
    host.changed()
