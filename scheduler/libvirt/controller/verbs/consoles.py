"""Screens and serial ports, through the agent of a server's host."""

from __future__ import annotations

import trio

from scheduler.libvirt.calls.consoles import OpenScreen, OpenSerial, ReadLog
from scheduler.libvirt.controller.hosts import Hosts


class Consoles:
    """The `ConsoleVerbs` of the pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def connect(self, server_id: str) -> trio.abc.Stream:
        return await self._hosts.agent((await self._hosts.vm(server_id)).host).tunnel(OpenScreen(server_id))


class SerialPorts:
    """The `SerialVerbs` of the pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def connect(self, server_id: str) -> trio.abc.Stream:
        return await self._hosts.agent((await self._hosts.vm(server_id)).host).tunnel(OpenSerial(server_id))

    async def log(self, server_id: str) -> bytes:
        """See `SerialVerbs.log`. Pages ask every few seconds, so the last report says where the server is."""
        placed = self._hosts.view.vms.get(server_id) or await self._hosts.vm(server_id)
        return await self._hosts.call(placed.host, ReadLog(server_id))
