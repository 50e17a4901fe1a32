"""The program inside a guest, through the agent of the server's host."""

from __future__ import annotations

from contextlib import suppress

from scheduler.drivers.hypervisor import Gone, WrongState
from scheduler.libvirt.calls.programs import RunProgram
from scheduler.libvirt.controller.hosts import Hosts


class Programs:
    """The `ProgramVerbs` of the pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def run(self, server_id: str, given: bytes, timeout_s: float) -> bytes:
        """See `ProgramVerbs.run`. Callers poll, so new reports are read only if the last ones prove wrong."""
        call, view = RunProgram(server_id, given, timeout_s), self._hosts.view
        if (placed := view.vms.get(server_id)) is not None and view.is_live(placed.host):
            with suppress(Gone, WrongState):
                return await self._hosts.call(placed.host, call)
        return await self._hosts.call((await self._hosts.vm(server_id)).host, call)
