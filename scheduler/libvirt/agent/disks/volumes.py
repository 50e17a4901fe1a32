"""The calls that make, grow, read and delete disks, on any kind of storage.

Invariant: a disk is marked finished only after all its content is durable, and only by the call that began it.
"""

from __future__ import annotations

import socket
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Progress, Refused, TryAgain, WrongState
from scheduler.drivers.limits import DISK_BYTES_MAX
from scheduler.drivers.origins import Origin
from scheduler.libvirt.agent.access import require_group, shared_group
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.disks.merging import merge_briefly
from scheduler.libvirt.agent.files import write_file
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage, Storage, opened, require_seen
from scheduler.libvirt.agent.storage.content import SECTOR_BYTES, Content, Fetched, copied, fill, uploaded
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import label
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.blocks import opened_disk
from scheduler.libvirt.calls.disks import DeleteDisk, GrowDisk, MakeDisk, MakeLazyDisk, OpenDisk
from scheduler.libvirt.calls.ring import UNLISTED
from scheduler.libvirt.model import Disk, local_sr
from scheduler.libvirt.wire import Agent, relay
from scheduler.records.disk_ids import cache_disk_id, cached_image

UNDO_S_MAX: Final = 60.0
PROBE_S: Final = 15


async def open_local_storage(host: Host) -> None:
    """The directory `disks` in the host's folder. It is labelled only once, since it may be a mount point."""
    path, made = host.settings.folder.absolute() / "disks", host.settings.folder / "disks.made"
    sr = local_sr(host.uuid)
    if not made.exists():
        path.mkdir(0o755, exist_ok=True)
        if shared_group(path) != host.group:  # a mount point inherits nothing
            require_group(path, host.group)
        label(path, sr)
        write_file(made, b"")
    host.storages[sr] = Directory(path, sr, f"{host.name}-local", host.uuid, shared=False)


async def make_disk(
    host: Host, call: MakeDisk, channel: Channel, fetched: Fetched | None = None, *, origin: Origin | None = None
) -> Disk | None:
    disk, storage = call.disk, host.storage(call.disk.sr)
    async with AsyncExitStack() as stack:
        content: Content | Fetched | None = fetched
        if (source := call.copy_of) is not None:  # before the lock, since the source takes its server's
            agent = Agent(source.host_name, source.address, host.access)
            content = await copied(await stack.enter_async_context(opened_disk(agent, source.sr, source.disk_id)))
        await stack.enter_async_context(host.locks[checked_id(disk.disk_id)])
        if (found := await find_earlier(storage, call)) is not None:
            if (found.owner, found.server_id) != (disk.owner, disk.server_id):
                raise Refused(f"storage {storage.name} has a disk {disk.disk_id} that belongs to something else")
            if not found.unfinished:
                return found
            host.require_holder(found)
            await storage.delete(disk.disk_id, found)
        if call.image_id and isinstance(storage, Directory):
            return await _from_cache(host, storage, call, channel)
        if call.upload is not None:
            content = await uploaded(call.upload, channel.pieces())
        elif call.image_id:
            return None
        sized = content or origin
        disk = _sized(disk, 0 if sized is None else sized.size_bytes)
        disk = replace(disk, unfinished=False)
        return await make_filled(
            storage, disk, content, channel.progress, is_new=call.is_new, encrypts=call.encrypts, origin=origin
        )


async def make_lazy_disk(host: Host, call: MakeLazyDisk, channel: Channel) -> Disk | None:
    await host.backup_worker.require_running()  # without one, the guest would wait for good
    return await make_disk(host, call.make, channel, origin=call.origin)


async def find_earlier(storage: Storage, call: MakeDisk) -> Disk | None:
    """Return the disk that an earlier attempt has made, if any. Raises NextSr."""
    try:
        return await storage.find(call.disk.disk_id)
    except NextSr as error:
        if error.code == UNLISTED and call.is_new:
            return None
        raise


def _sized(disk: Disk, content_bytes: int) -> Disk:
    size_bytes = -(-(disk.size_bytes or content_bytes) // SECTOR_BYTES) * SECTOR_BYTES
    if size_bytes < content_bytes:
        raise Refused(
            f"disk {disk.name} was requested with {size_bytes:,} bytes, but its content has {content_bytes:,}"
        )
    if not 0 < size_bytes <= DISK_BYTES_MAX:
        raise Refused(
            f"disk {disk.name} was requested with {size_bytes:,} bytes; the limit is {DISK_BYTES_MAX >> 30} GiB"
        )
    return replace(disk, size_bytes=size_bytes)


async def _from_cache(host: Host, storage: Directory, call: MakeDisk, channel: Channel) -> Disk | None:
    copy_id = checked_id(cache_disk_id(call.image_id, storage.uuid, call.disk.owner))
    async with host.locks[copy_id]:
        copy = await storage.find(copy_id)
        if copy is None and call.upload is not None:
            content = await uploaded(call.upload, channel.pieces())
            _sized(call.disk, content.size_bytes)
            copy = Disk(copy_id, call.disk.owner, str(uuid.uuid4()), storage.uuid, f"image {call.image_id}", 0)
            copy = await storage.cache(_sized(copy, content.size_bytes), content, channel.progress)
        return None if copy is None else await storage.clone(copy, _sized(call.disk, copy.size_bytes))


async def make_filled(
    storage: Storage,
    disk: Disk,
    content: Content | Fetched | None,
    progress: Progress,
    *,
    is_new: bool = False,
    encrypts: bool = False,
    origin: Origin | None = None,
) -> Disk:
    """Create a disk and fill it. It stays unfinished if `disk` is. After a failure it is deleted.

    For `is_new` and `encrypts`, see `MakeDisk`. Only the ring takes an `origin`.
    """

    def ours(found: Disk) -> Disk:
        if found.uuid != disk.uuid:
            raise TryAgain(f"disk {disk.name} is being created through another host")
        return found

    try:
        if isinstance(storage, RingStorage):
            await storage.create(disk, is_new=is_new, encrypts=encrypts, origin=origin)
        else:
            assert origin is None
            await storage.create(replace(disk, unfinished=True))
        if content is not None:
            async with opened(storage, disk) as image:
                await storage.change(disk.disk_id, ours)  # another host may have made a disk with this id meanwhile
                await fill(image, content, progress)
        return await storage.change(disk.disk_id, lambda found: replace(ours(found), unfinished=disk.unfinished))
    except (HypervisorError, OSError, trio.Cancelled):
        with trio.move_on_after(UNDO_S_MAX, shield=True), suppress(HypervisorError, OSError):
            found = await storage.find(disk.disk_id)
            if found is not None and found.uuid == disk.uuid and found.unfinished:
                await storage.delete(disk.disk_id, found)
        raise


async def grow_disk(host: Host, call: GrowDisk, channel: Channel) -> Disk:
    async with host.locked_disk(call.sr, call.disk_id) as disk:
        if call.size_bytes < disk.size_bytes:
            raise Refused(f"disk {disk.name} has {disk.size_bytes:,} bytes; disks do not shrink")
        size_bytes = _sized(replace(disk, size_bytes=call.size_bytes), 0).size_bytes
        if size_bytes > disk.size_bytes:
            if disk.snapshot_of or disk.unfinished:
                raise WrongState(f"{disk.name} is {'a snapshot' if disk.snapshot_of else 'not finished'}")
            vm, running = host.vms.find(disk.attached_to), await host.running(disk)
            if vm is not None and await host.is_suspended(vm):
                raise WrongState(f"server {vm.name} is suspended; resume it before its disk grows")
            if (
                vm is not None
                and await host.domain(vm) is not None
                and vm.slot_of(disk.disk_id)
                and not host.is_writable(disk)
            ):
                raise WrongState(f"server {vm.name} has disk {disk.name} read-only; detach the disk before it grows")
            if running is not None and running.is_xen:
                raise WrongState(f"Xen cannot grow disk {disk.name} while its server runs; stop the server first")
            await host.storage(call.sr).grow(disk, size_bytes, running)
        elif isinstance(storage := host.storage(call.sr), RingStorage) and (running := await host.writing(disk)):
            await storage.show_size(disk, running)  # the record has grown first, and a crash may have followed
        disk = await host.disk(call.sr, call.disk_id)
    await merge_briefly(host, [(call.sr, call.disk_id)])
    return disk


def require_unread(host: Host, sr: str, disk_id: str) -> None:
    """Raise TryAgain while an export or a copy reads the disk."""
    if host.readers[sr, disk_id]:
        raise TryAgain(f"host {host.name} is still reading disk {disk_id}")


async def delete_disk(host: Host, call: DeleteDisk, channel: Channel) -> None:
    require_unread(host, call.sr, call.disk_id)
    with suppress(Gone):
        async with host.locked_with_original(call.sr, call.disk_id) as disk:
            require_unread(host, call.sr, call.disk_id)
            for vm in host.vms:
                if any((slot.sr, slot.disk_id) == (call.sr, call.disk_id) for slot in vm.media):
                    raise WrongState(f"disk {disk.name} is in server {vm.name}; detach it first")
            if (
                disk.attached_to
                and host.vms.find(disk.attached_to) is None
                and await _is_a_domain(host, disk.attached_to)
            ):
                raise WrongState(f"disk {disk.name} is in the domain {disk.attached_to}; adopt that, or undefine it")
            if disk.uuid == call.uuid:
                await host.storage(call.sr).delete(call.disk_id, await _withdraw(host, disk))
        await merge_briefly(host, [(call.sr, disk.snapshot_of or disk.disk_id)])


async def _withdraw(host: Host, disk: Disk) -> Disk:
    """Mark a free volume on shared storage as unfinished before its deletion, and return its record.

    No other host takes an unfinished volume. So none starts to use this one between our look at it and its deletion.
    """

    def withdrawn(found: Disk) -> Disk:
        require_seen(found, disk)
        return replace(found, unfinished=True)

    storage = host.storage(disk.sr)
    if storage.shared and not (disk.holder or disk.snapshot_of or cached_image(disk.disk_id)):
        try:
            return await storage.change(disk.disk_id, withdrawn)
        except OSError as error:
            if not isinstance(host.error_of(error), NextSr):  # on full storage no other host can take it either
                raise
    return disk


async def _is_a_domain(host: Host, name: str) -> bool:
    """Return whether a domain has this uuid.

    An adopted disk is attached to its foreign domain, by uuid, until that is adopted too.
    """
    domains = await host.libvirt.call(host.libvirt.connection.listAllDomains)
    return any(domain.UUIDString() == name for domain in domains)


async def open_disk(host: Host, call: OpenDisk, channel: Channel) -> None:
    async with opened_for_reading(host, call.sr, call.disk_id) as (image, unlock), qemu.served(image) as server:
        await unlock()
        await relay(_probed(await channel.tunnel()), server)


@asynccontextmanager
async def opened_for_reading(
    host: Host, sr: str, disk_id: str
) -> AsyncIterator[tuple[QemuImage, Callable[[], Awaitable[None]]]]:
    """Yield the image of a disk that no server writes to, and what to call once it is open. Raises Gone, WrongState.

    That call unlocks a snapshot. Any other disk stays locked, so that its server does not start meanwhile.
    """

    async def unlock() -> None:
        if disk.snapshot_of:
            await locks.aclose()

    async with AsyncExitStack() as locks:
        disk = await locks.enter_async_context(host.locked_with_original(sr, disk_id))
        if disk.unfinished:
            raise WrongState(f"disk {disk.name} is not finished")
        if await host.writing(disk) is not None:
            raise WrongState(f"a running server writes to disk {disk.name}; take a snapshot first")
        async with _being_read(host, disk) as image:
            yield image, unlock


async def serve_disk(host: Host, disk: Disk, channel: Channel) -> None:
    """Join the caller to a read-only NBD server."""
    async with _being_read(host, disk) as image, qemu.served(image) as server:
        await relay(_probed(await channel.tunnel()), server)


@asynccontextmanager
async def _being_read(host: Host, disk: Disk) -> AsyncIterator[QemuImage]:
    """Yield a disk's image. The disk can't be deleted meanwhile."""
    key = disk.sr, disk.disk_id
    host.readers[key] += 1
    try:
        async with opened(host.storage(disk.sr), disk) as image:
            yield image
    finally:
        host.readers[key] -= 1
        if not host.readers[key]:
            del host.readers[key]


def _probed(stream: trio.abc.Stream) -> trio.abc.Stream:
    """A reader whose machine has died must not keep a disk open for ever."""
    plain = stream.transport_stream if isinstance(stream, trio.SSLStream) else stream
    if isinstance(plain, trio.SocketStream) and plain.socket.family != socket.AF_UNIX:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            plain.setsockopt(socket.IPPROTO_TCP, option, PROBE_S)
    return stream


HANDLERS: Final[Handlers] = {
    MakeDisk: make_disk,
    MakeLazyDisk: make_lazy_disk,
    GrowDisk: grow_disk,
    DeleteDisk: delete_disk,
    OpenDisk: open_disk,
}
