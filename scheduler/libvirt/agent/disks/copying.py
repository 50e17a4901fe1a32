"""Copying disks with their snapshots from another agent's storage to this host's, for a migration.

    shallow = await receive(host, source, [Copy(disk_id, old_sr, new_sr, mirrored=is_live and is_writable), ...], progress)
    ...                                     # libvirt fills the mirrored disks: NON_SHARED_INC if `shallow`, else _DISK
    await finish(host, new_sr, disk_id)     # on the target, for each disk
    await discard(host, sr, disk_id)        # on the source for the originals, or on the target to give up

Each step can be repeated. None takes a lock: the caller holds the server's on both hosts, and `Vm.move` keeps merges away.
The copies keep ids, uuids and `attached_to`, have the next epoch, and a disk that had a holder is held by this host.

Between directories the files are copied as they are, so overlays stay thin and an image that the target has is not sent.
With other storage, the disk and each snapshot become independent disks.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import trio

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import NextSr, Progress, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.disks.volumes import make_filled, serve_disk
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage.base import Storage
from scheduler.libvirt.agent.storage.content import copied, data_runs
from scheduler.libvirt.agent.storage.directory import Directory, seal
from scheduler.libvirt.agent.storage.layers import NAME, DiskEntry, is_image
from scheduler.libvirt.blocks import opened
from scheduler.libvirt.calls.copies import DescribeOriginal, LayerFile, OpenOriginal, Original, ReadLayer
from scheduler.libvirt.calls.takeover import DiscardLeftover
from scheduler.libvirt.model import Disk
from scheduler.libvirt.wire import PIECE_BYTES, Agent
from scheduler.records.disk_ids import cache_disk_id, cached_image


@dataclass(frozen=True)
class Copy:
    """One disk of a move. Its snapshots are copied even if the disk itself is gone."""

    disk_id: str
    old_sr: str
    new_sr: str
    mirrored: bool = False
    """A domain writes to it, and libvirt is to copy what it has. The copy's top is left empty."""
    stores: tuple[str, ...] = ()
    """See `Disk.copies`."""


async def receive(
    host: Host, source: Agent, copies: Sequence[Copy], progress: Progress = lambda done: None, *, full: bool = False
) -> bool:
    """Make unfinished copies, in the place of earlier ones. True if libvirt must copy only each mirrored disk's top layer.

    libvirt has one flag for all disks, so one that needs a full copy makes all need it, as does `full`.
    """
    originals = [await source.call(DescribeOriginal(copy.old_sr, copy.disk_id)) for copy in copies]
    shallow = not full and all(
        original.chains and isinstance(host.storage(copy.new_sr), Directory)
        for copy, original in zip(copies, originals, strict=True)
        if copy.mirrored
    )
    for index, (copy, original) in enumerate(zip(copies, originals, strict=True)):
        if original.is_written and not copy.mirrored:
            raise WrongState(f"a running server writes to disk {copy.disk_id}")
        storage, told = host.storage(copy.new_sr), partial(_share, progress, index, len(copies))
        await _make_room(host, copy, original)
        if original.chains and isinstance(storage, Directory):
            await _receive_layers(host, storage, source, copy, original, shallow, told)
        else:
            await _receive_blocks(host, storage, source, copy, original, told)
    return shallow


def _share(progress: Progress, index: int, count: int, done: float) -> None:
    progress((index + done) / count)


async def finish(host: Host, sr: str, disk_id: str) -> None:
    """Mark the copies finished. From then on they outrank the originals."""
    storage = host.storage(sr)
    for disk in await _members(storage, disk_id):
        await storage.change(disk.disk_id, lambda found: replace(found, unfinished=False))


async def discard(host: Host, sr: str, disk_id: str, only: Callable[[Disk], bool] = lambda disk: True) -> None:
    """Delete a disk that no domain has open, with its snapshots, from one storage. Another host's disk stays.

    `only` is asked about the disk, or about a snapshot if the disk is gone. A host can end a move days late, when the real
    disk has been moved to the place of its copy.
    """
    storage = host.storage(sr)
    members = await _members(storage, disk_id)
    if members and only(members[-1]) and all(disk.holder in ("", host.uuid) for disk in members):
        for disk in members:
            await storage.delete(disk.disk_id)


async def discard_leftover(host: Host, call: DiscardLeftover, channel: Channel) -> None:
    """See `DiscardLeftover`. The disk goes last, so no new conversion begins before its snapshots are gone."""
    seen, storage = call.seen, host.storage(call.seen.sr)
    if (lock := host.locks[seen.user]).locked():
        raise TryAgain(f"the server of disk {seen.name} is busy")
    async with lock:
        vm, taken = host.vms.find(seen.user), replace(seen, holder=host.uuid)
        if vm is not None and vm.move is not None:
            raise TryAgain(f"server {vm.name} is being moved")
        if await storage.change(seen.disk_id, lambda disk: taken if disk == seen else disk) == taken:
            for disk in await _members(storage, seen.disk_id):
                await storage.delete(disk.disk_id, disk if disk.snapshot_of else taken)


async def _members(storage: Storage, disk_id: str) -> list[Disk]:
    """A disk's snapshots, and then the disk. Raises NextSr."""
    report = await storage.report()
    if report.problem:
        raise NextSr(f"storage {storage.name}: {report.problem}")
    found = (disk for disk in report.disks if disk_id in (disk.disk_id, disk.snapshot_of))
    return sorted(found, key=lambda disk: not disk.snapshot_of)


async def _make_room(host: Host, copy: Copy, original: Original) -> None:
    """Delete unfinished copies, and originals that an earlier move has left."""
    if not original.disks:
        return
    if copy.new_sr == copy.old_sr:
        raise Refused(f"disk {copy.disk_id} is on that storage already")
    epoch = max(disk.epoch for disk in original.disks)
    for found in await _members(host.storage(copy.new_sr), copy.disk_id):
        host.require_holder(found)
        if found.owner != original.disks[0].owner or not (found.unfinished or found.epoch < epoch):
            raise WrongState(f"storage {host.storage(copy.new_sr).name} has a finished disk {found.name} already")
    await discard(host, copy.new_sr, copy.disk_id)


def _copy_record(host: Host, copy: Copy, disk: Disk) -> Disk:
    holder = host.uuid if disk.holder else ""
    disk = replace(disk, used_bytes=0, replication=None, copies=copy.stores)
    return replace(disk, sr=copy.new_sr, epoch=disk.epoch + 1, unfinished=True, holder=holder)


async def _receive_blocks(
    host: Host, storage: Storage, source: Agent, copy: Copy, original: Original, progress: Progress
) -> None:
    """Copy a disk and its snapshots from the source, block by block.

    The disk comes first, since its record says who holds the snapshots.
    """
    for index, disk in enumerate(reversed(original.disks)):
        record, told = _copy_record(host, copy, disk), partial(_share, progress, index, len(original.disks))
        if copy.mirrored and not disk.snapshot_of:
            await make_filled(storage, record, None, told)
            continue
        async with opened(source, OpenOriginal(copy.old_sr, disk.disk_id), f"disk {disk.name}") as client:
            await make_filled(storage, replace(record, size_bytes=client.size_bytes), await copied(client), told)


async def _receive_layers(
    host: Host, storage: Directory, source: Agent, copy: Copy, original: Original, shallow: bool, progress: Progress
) -> None:
    """All layers and records appear in one change."""
    folder, entries, added = storage.folder, [], []
    files: dict[str, LayerFile] = {}
    await storage.transact(lambda: storage.require_room(max(disk.size_bytes for disk in original.disks)))
    async with AsyncExitStack() as stack:
        for disk, chain in zip(original.disks, original.chains, strict=True):
            top = chain[0]
            entries.append(DiskEntry(replace(_copy_record(host, copy, disk), size_bytes=top.size_bytes), _checked(top)))
            to_copy = chain
            if copy.mirrored and not disk.snapshot_of:
                to_copy = chain[1:] if shallow else ()
                new = storage.new_layer(top.size_bytes, top.backing if shallow else "", top.name)
                added.append(await stack.enter_async_context(new))
            files |= {_checked(each): each for each in to_copy}
        done_bytes, total_bytes = 0, sum(each.file_bytes for each in files.values())
        for name, layer in sorted(files.items()):
            path = await stack.enter_async_context(storage.working_on(name))
            if not (is_image(name) and await trio.Path(folder.layers / name).exists()):
                told = partial(_of_bytes, progress, done_bytes, total_bytes)
                await _download(source, ReadLayer(copy.old_sr, layer), path, told)
                added.append(name)
            done_bytes += layer.file_bytes
        await storage.transact(lambda: _publish(storage, entries, list(files.values()), added))


def _of_bytes(progress: Progress, before_bytes: int, total_bytes: int, done_bytes: float) -> None:
    progress((before_bytes + done_bytes) / total_bytes)


def _publish(storage: Directory, entries: list[DiskEntry], files: list[LayerFile], added: list[str]) -> None:
    folder, owner = storage.folder, entries[0].disk.owner
    for entry in entries:
        storage.require_free(entry.disk.disk_id)
    for layer in (each for each in files if is_image(each.name)):
        if (folder.layers / layer.name).exists():
            added = [name for name in added if name != layer.name]
        elif layer.name not in added:
            raise TryAgain(f"a cached image was just deleted from storage {storage.name}")
        if layer.image_id and folder.find(cache_id := cache_disk_id(layer.image_id, storage.uuid, owner)) is None:
            cached = Disk(cache_id, owner, str(uuid.uuid4()), storage.uuid, f"image {layer.image_id}", layer.size_bytes)
            entries = [*entries, DiskEntry(cached, layer.name)]
    folder.commit(*entries, added=added)
    storage.has_changed = True


def _checked(layer: LayerFile) -> str:
    if not NAME.fullmatch(layer.name):
        raise Refused(f"{short(layer.name)!r} is not the name of a layer")
    return layer.name


async def _download(source: Agent, call: ReadLayer, path: Path, progress: Progress) -> None:
    """Download a layer into a sparse file. `progress` is told bytes."""

    def write(file: BinaryIO, offset: int, piece: bytes) -> None:
        for start, end in data_runs(piece):
            file.seek(offset + start)
            file.write(piece[start:end])

    offset = 0
    async with await trio.open_file(path, "wb") as file, source.download(call) as pieces:
        async for piece in pieces:
            await trio.to_thread.run_sync(write, file.wrapped, offset, piece)
            offset += len(piece)
            progress(offset)
        await file.truncate(offset)
    await trio.to_thread.run_sync(seal, path)


# --------------------------------------------------------------------------------------------------------- on the source


async def describe_original(host: Host, call: DescribeOriginal, channel: Channel) -> Original:
    storage = host.storage(call.sr)
    disks = tuple(disk for disk in await _members(storage, call.disk_id) if not disk.unfinished)
    running = None
    if disks and not (disk := disks[-1]).snapshot_of:
        host.require_holder(disk)
        running = await host.writing(disk)
        if isinstance(storage, Directory):
            await storage.settle(disk.disk_id, running)
    if not isinstance(storage, Directory):
        return Original(disks, running is not None)
    return Original(disks, running is not None, await storage.transact(partial(_chains, storage, disks)))


def _chains(storage: Directory, disks: Sequence[Disk]) -> tuple[tuple[LayerFile, ...], ...]:
    folder = storage.folder
    images = {entry.top: cached_image(disk_id) for disk_id, entry in folder.entries().items()}

    def described(name: str, backing: str, size_bytes: int) -> LayerFile:
        with (folder.layers / name).open("rb") as file:
            return LayerFile(name, backing, size_bytes, *_version(file.fileno()), images.get(name, ""))

    chains = (folder.chain(folder.get(disk.disk_id).top) for disk in disks)
    return tuple(tuple(described(each.name, each.backing, each.size_bytes) for each in chain) for chain in chains)


def _version(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_size, found.st_mtime_ns


async def read_layer(host: Host, call: ReadLayer, channel: Channel) -> None:
    storage, layer = host.storage(call.sr), call.layer
    if not isinstance(storage, Directory):
        raise Refused(f"storage {storage.name} is not a directory")
    async with await trio.open_file(storage.folder.layers / _checked(layer), "rb") as file:
        while piece := await file.read(PIECE_BYTES):
            await channel.send(piece)
        if await trio.to_thread.run_sync(_version, file.fileno()) != (layer.file_bytes, layer.modified_ns):
            raise TryAgain(f"a disk on storage {storage.name} changed while it was copied")


async def open_original(host: Host, call: OpenOriginal, channel: Channel) -> None:
    await serve_disk(host, await host.disk(call.sr, call.disk_id), channel)


HANDLERS: Final[Handlers] = {
    DescribeOriginal: describe_original,
    ReadLayer: read_layer,
    OpenOriginal: open_original,
    DiscardLeftover: discard_leftover,
}
