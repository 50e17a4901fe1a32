"""The calls that move backup data between this host and the object store. The backup worker does the work.

Problem: a worker can stall for any time. By then its disk may be deleted, and the name or the space be another disk's.

Idea: the worker never opens a disk itself. For a disk on the ring it gets the name of an export, which stands for that one
creation of the disk, and takes writes only while it is unfinished. For other storage it gets a connection to a `qemu-nbd`,
which the agent ends before it goes on. No data passes the agent.

Invariant: once a call here has ended, its worker can write to no disk that is or will be in use.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

import trio

from scheduler.backups.stored_disks import Damage
from scheduler.backups.transfer import StoredTree
from scheduler.drivers.hypervisor import Progress
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.disks.volumes import make_disk, opened_for_reading
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage
from scheduler.libvirt.agent.storage.content import Fetched
from scheduler.libvirt.calls.backup_data import (
    CompareBlocks,
    CompareDisk,
    FindDamage,
    RestoreDisk,
    StoreBlocks,
    StoreSnapshot,
    WriteBlocks,
)
from scheduler.libvirt.calls.ring import Export
from scheduler.libvirt.model import Disk
from scheduler.libvirt.wire import Call, first_error

A = TypeVar("A")


async def store_snapshot(host: Host, call: StoreSnapshot, channel: Channel) -> StoredTree:
    return await _read(host, call.sr, call.disk_id, partial(StoreBlocks, call.order), channel.progress)


async def compare_disk(host: Host, call: CompareDisk, channel: Channel) -> bool:
    return await _read(host, call.sr, call.disk_id, partial(CompareBlocks, call.origin), channel.progress)


async def find_damage(host: Host, call: FindDamage, channel: Channel) -> Damage | None:
    return await host.backup_worker.call(call, channel.progress)


async def restore_disk(host: Host, call: RestoreDisk, channel: Channel) -> Disk:
    async def write(image: QemuImage, progress: Progress) -> None:
        if image.export is not None:
            await host.backup_worker.call(WriteBlocks(call.origin, image.export), progress)
            return
        with first_error():
            async with qemu.served(image, writable=True) as server, trio.open_nursery() as nursery:
                if image.file is not None:
                    nursery.start_soon(qemu.write_back, image.file)
                await host.backup_worker.call(WriteBlocks(call.origin, None), progress, partial(_hand_over, server))
                nursery.cancel_scope.cancel()

    await host.backup_worker.require_running()
    made = await make_disk(host, call.make, channel, Fetched(call.size_bytes, write))
    assert made is not None
    return made


async def _read(host: Host, sr: str, disk_id: str, work: Callable[[Export | None], Call[A]], progress: Progress) -> A:
    """Open a disk as `OpenDisk` does, and return the worker's answer to the call that reads it."""
    worker = host.backup_worker
    await worker.require_running()
    async with opened_for_reading(host, sr, disk_id) as (image, unlock):
        if image.export is not None:
            await unlock()
            return await worker.call(work(image.export), progress)
        async with qemu.served(image) as server:
            await unlock()
            return await worker.call(work(None), progress, partial(_hand_over, server))


async def _hand_over(server: trio.SocketStream, worker: trio.abc.Stream) -> None:
    """Send the worker a connection. If the worker has gone, its call fails."""
    assert isinstance(worker, trio.SocketStream)
    descriptor = struct.pack("i", server.socket.fileno())
    with suppress(OSError):
        await worker.socket.sendmsg([b"\0"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptor)])


HANDLERS: Final[Handlers] = {
    StoreSnapshot: store_snapshot,
    RestoreDisk: restore_disk,
    CompareDisk: compare_disk,
    FindDamage: find_damage,
}
