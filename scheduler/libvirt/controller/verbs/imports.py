"""`ImportVerbs` for libvirt hosts. See `scheduler.libvirt.agent.disks.imports`."""

from __future__ import annotations

from collections.abc import AsyncIterable

import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.drivers.imports import ImportState
from scheduler.libvirt.calls.imports import ImportDisks
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.wire import BROKEN


class Imports:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def state(self, server_id: str) -> ImportState:
        return (await self._hosts.vm(server_id)).vm.import_state

    async def agent(self, server_id: str) -> tuple[str, str]:
        agent = self._hosts.agent((await self._hosts.vm(server_id)).host)
        return agent.name, agent.address

    async def fill(
        self, server_id: str, fingerprint: str, size_bytes: int, pieces: AsyncIterable[bytes], project: str = ""
    ) -> str:
        async def send(stream: trio.abc.Stream) -> None:
            sent_bytes = 0
            async for piece in pieces:
                sent_bytes += len(piece)
                try:
                    await stream.send_all(piece)
                except BROKEN:
                    return
            if sent_bytes < size_bytes:
                raise TryAgain(f"only {sent_bytes:,} of {size_bytes:,} bytes arrived; import the file again")

        agent = self._hosts.agent((await self._hosts.vm(server_id)).host)
        return await agent.call_with(ImportDisks(server_id, fingerprint, size_bytes, project), send)
