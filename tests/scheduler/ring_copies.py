"""A cloud with disks on the ring, whose copies and hosts a test can put into any state."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from scheduler.drivers.replication import CopyState
from tests.scheduler.spanning import SpanningCloud, ring_world, spanning_cloud


@asynccontextmanager
async def ring_cloud(_folder: object = None, may=lambda *question: True) -> AsyncIterator[SpanningCloud]:
    """The server `web` on h1 and the volume `data` are on the ring; the volume `scratch` is local."""
    async with spanning_cloud(ring_world(), may) as cloud:
        await cloud.create("web", storage="ring")
        await cloud.new_volume("data", storage="ring")
        await cloud.new_volume("scratch", storage="local")
        await cloud.poll()
        yield cloud


async def set_copies(cloud: SpanningCloud, host: str, state: CopyState, **more: Any) -> None:
    """All copies on that host."""
    for disk in cloud.pool.disks.values():
        if disk.replication:
            copies = disk.replication.copies
            copies = tuple(replace(c, state=state, **more) if c.sr == f"{host}-local" else c for c in copies)
            cloud.pool.disks[disk.uuid] = replace(disk, replication=replace(disk.replication, copies=copies))
    await cloud.poll()


async def change_disk(cloud: SpanningCloud, name: str, **changes: Any) -> None:
    """Fields of the `Replication` of the disk of that name."""
    (disk,) = (disk for disk in cloud.pool.disks.values() if disk.name == name)
    cloud.pool.disks[disk.uuid] = replace(disk, replication=replace(disk.replication, **changes))
    await cloud.poll()


async def silence(cloud: SpanningCloud, *hosts: str) -> None:
    """They stop answering the controller. Their last reports stand, as with libvirt hosts."""
    for host in hosts:
        cloud.pool.hosts[host] = replace(cloud.pool.hosts[host], live=False)
    await cloud.poll()
