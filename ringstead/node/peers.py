"""Reaching a node at the address in the record, where the rings at hand may have another one."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from ring.generations import TooManyMoves
from ringstead.node.record import Member
from ringstead.node.state import Node
from ringstead.processes.sockets import tcp_address
from ringstead.rings.files import RingFiles
from ringstead.rings.spread import Refused, take_from
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.wire_tls import client_context
from storage_node.wire.client import DeviceClient


async def answers(node: Node, member: Member) -> bool:
    """Whether a disk of `member` answers at its address. Key, certificate and the disk's name prove who it is."""
    async with _connected(node, member) as client:
        return client is not None


async def take_rings(node: Node, member: Member) -> None:
    """Put in force at `node` what is in force at `member`, if it answers and has anything new."""
    ring_file = node.directory.ring_file
    async with _connected(node, member) as client:
        if client is not None:
            with suppress(Refused, TooManyMoves, OSError, ValueError):  # the ring follower reports these
                await take_from(ring_file, RingFiles(ring_file), client)


@asynccontextmanager
async def _connected(node: Node, member: Member) -> AsyncIterator[DeviceClient | None]:
    """Try each of the member's disks once, and give a client of one that is connected; None if none is."""
    key_file = node.directory.key_file
    key, context = load_wire_key(key_file), client_context(key_file)
    clients = [
        DeviceClient(tcp_address(member.place.address, disk.port), disk.name, key, ssl_context=context)
        for disk in member.disks
    ]
    async with trio.open_nursery() as nursery:
        async with trio.open_nursery() as first_tries:
            for client in clients:
                first_tries.start_soon(nursery.start, client.run)
        yield next((client for client in clients if client.connected), None)
        nursery.cancel_scope.cancel()
