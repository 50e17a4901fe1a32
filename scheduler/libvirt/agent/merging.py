"""Merging the layers that deleted snapshots leave in directory storage, so that space comes back and chains stay short.

Problem: a merge rewrites a file for minutes, perhaps under a running guest, and must survive a crash.

Idea: a layer is written into the hidden one below it, which nobody can notice (`layers.mergeable`). So a merge can be given
up at any moment, and it gives way as soon as anybody else wants the disk. One atomic step ends it. Without a domain, the
lower file is renamed over the upper one. With a domain, QEMU rewrites the header of the layer above.

Rejected: merging the layer that a domain writes to. After QEMU's switch to the lower file, a power cut would leave a record
that names the stale upper one. Such a disk first gets a new top.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, TryAgain
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage import bitmaps, live, qemu
from scheduler.libvirt.agent.storage.base import Running
from scheduler.libvirt.agent.storage.directory import FREE_BYTES_MIN, Directory
from scheduler.libvirt.agent.storage.layers import CHAIN_MAX, Entry, Layer, chain
from scheduler.libvirt.wire import first_error

BRIEF_S: Final = 5.0
LOOK_EVERY_S: Final = 5.0
RETRY_S: Final = 60.0
WATCH_S: Final = 0.2
SMALL_TOP_BYTES: Final = 4 << 20
"""A running disk's top of less than this is not worth a new top and a merge."""

log = structlog.get_logger("scheduler.agent")


async def keep_merging(host: Host) -> None:
    """Runs until cancelled."""
    retry_at = 0.0
    while True:
        await trio.sleep(LOOK_EVERY_S)
        if is_retry := trio.current_time() >= retry_at:
            retry_at = trio.current_time() + RETRY_S
        for storage in list(host.storages.values()):
            if isinstance(storage, Directory) and (storage.has_changed or (is_retry and storage.has_unmerged)):
                storage.has_changed, storage.has_unmerged = False, True
                with suppress(HypervisorError, OSError):  # the storage's report tells what is wrong with it
                    storage.has_unmerged = not await merge_all(host, storage)


async def merge_all(host: Host, storage: Directory) -> bool:
    """Merge what this host may. False if something is left for later."""

    def wanting() -> set[str]:
        entries, layers = storage.folder.entries(), storage.folder.all_layers()
        uppers = storage.folder.mergeable(layers)
        found = {
            entry.family for entry in entries.values() if entry.merging or uppers.keys() & chain(layers, entry.top)
        }
        return {each for each in found if each not in entries or entries[each].disk.holder in ("", host.uuid)}

    return all([await _try_merge(host, storage, disk_id) for disk_id in sorted(await storage.transact(wanting))])


async def merge_briefly(host: Host, disks: Iterable[tuple[str, str]]) -> None:
    """Right after a deletion, without locks: small merges of these SRs and disk ids end before the caller answers."""
    with trio.move_on_after(BRIEF_S):
        for sr, disk_id in disks:
            if isinstance(storage := host.storages.get(sr), Directory):
                await _try_merge(host, storage, disk_id)


async def _try_merge(host: Host, storage: Directory, disk_id: str) -> bool:
    try:
        return await merge(host, storage, disk_id)
    except (TryAgain, Gone):
        return False
    except (HypervisorError, OSError) as error:
        log.warning("a disk's layers were not merged; this is tried again", disk=disk_id, reason=str(error))
        return False


async def merge(host: Host, storage: Directory, disk_id: str) -> bool:
    """The layers of a disk and its snapshots. False if some must wait. Raises NextSr; TryAgain when it gives way."""
    members = await storage.transact(lambda: [e for e in storage.folder.entries().values() if e.family == disk_id])
    if not members:
        return True
    async with host.locked_with_original(storage.uuid, members[0].disk.disk_id) as member:
        original = await storage.find(disk_id)
        server_id = member.server_id if original is None else original.attached_to
        locks = [
            host.locks[key]
            for key in (server_id, disk_id, member.disk_id, f"{disk_id} is not attached to a server")
            if key
        ]
        with first_error():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_give_way, storage, disk_id, locks)
                is_done = await _merge_locked(host, storage, disk_id)
                nursery.cancel_scope.cancel()
    return is_done


async def _give_way(storage: Directory, disk_id: str, locks: list[trio.Lock]) -> None:
    """To other calls on this host, and to another host that takes the disk."""
    is_free = storage.shared and (before := await storage.find(disk_id)) is not None and not before.holder
    while not any(lock.statistics().tasks_waiting for lock in locks):
        if is_free and ((now := await storage.find(disk_id)) is None or now.holder):
            break
        await trio.sleep(WATCH_S)
    raise TryAgain(f"another operation needs disk {disk_id}")


async def _merge_locked(host: Host, storage: Directory, disk_id: str) -> bool:
    disk = await storage.find(disk_id)
    if disk is not None and disk.unfinished:
        return False
    vm = None if disk is None else host.vms.find(disk.attached_to)
    if disk is not None and vm is None and (disk.attached_to or not disk.owner):
        return True  # a foreign domain names its layers, and may have them open
    slot = None if vm is None else vm.slot_of(disk_id)
    is_open = vm is not None and slot is not None and await host.domain(vm) is not None
    has_jobs = is_open and not (await host.machine()).is_xen
    running = await host.writing(disk) if has_jobs and disk is not None else None
    may_push = True
    while True:
        entry = None if disk is None else await storage.settle(disk_id, running)
        uppers, in_use, branches = await storage.transact(lambda: _survey(storage, disk_id))
        fitting = await storage.transact(partial(_with_room, storage, uppers))
        is_cramped, uppers = len(fitting) < len(uppers), fitting
        if idle := [upper for upper in uppers if not is_open or upper.name not in in_use]:
            await _merge_files(storage, disk_id, entry, idle[0])
        elif running is None or entry is None:
            is_done = not uppers
            break
        elif below := [upper for upper in uppers if upper.name != entry.top and upper.name not in branches]:
            await _merge_live(storage, entry, below[0], running)
        elif may_push and len(in_use) < CHAIN_MAX and await _is_worth_a_top(storage, entry, uppers):
            may_push = False
            await storage.push(entry, is_live=True)
            continue
        else:
            is_done = all(upper.name == entry.top for upper in uppers)
            break
        host.changed()
    if is_cramped:
        raise NextSr(f"storage {storage.name} has too little free space for the merge")
    return is_done


def _with_room(storage: Directory, uppers: list[Layer]) -> list[Layer]:
    """A merge that fills the storage pauses every guest on it, and keeps the space that it has taken."""
    space = os.statvfs(storage.folder.path)
    room_bytes = max(0, space.f_bavail * space.f_frsize - FREE_BYTES_MIN)

    def taken_bytes(name: str) -> int:
        return (storage.folder.layers / name).stat().st_blocks * 512

    return [
        upper
        for upper in uppers
        if min(taken_bytes(upper.name), upper.size_bytes - taken_bytes(upper.backing)) <= room_bytes
    ]


def _survey(storage: Directory, disk_id: str) -> tuple[list[Layer], list[str], set[str]]:
    """The mergeable layers, lowest first; the disk's own chain; and the layers on which snapshots branch off that chain."""
    entries, layers = storage.folder.entries(), storage.folder.all_layers()
    uppers = storage.folder.mergeable(layers)
    names = (name for e in entries.values() if e.family == disk_id for name in reversed(chain(layers, e.top)))
    in_use = chain(layers, entries[disk_id].top) if disk_id in entries else []
    branches = {layer.backing for layer in layers.values() if layer.name not in in_use}
    return [uppers[name] for name in dict.fromkeys(names) if name in uppers], in_use, branches


async def _is_worth_a_top(storage: Directory, entry: Entry, uppers: list[Layer]) -> bool:
    if all(upper.name != entry.top for upper in uppers):
        return False
    return (await trio.Path(storage.folder.layers / entry.top).stat()).st_blocks * 512 >= SMALL_TOP_BYTES


async def _merge_files(storage: Directory, disk_id: str, entry: Entry | None, upper: Layer) -> None:
    """Whoever wants to write to the disk changes its record first. So if that is unchanged, the lower file has it all."""
    folder = storage.folder

    def finish() -> None:
        uppers = folder.mergeable(folder.all_layers())
        if folder.find(disk_id) != entry or uppers.get(upper.name) != upper:
            raise TryAgain(f"another host has changed disk {disk_id}")
        folder.rename_layer(upper.backing, upper.name)

    if entry is not None and entry.disk.holder not in ("", folder.host):
        raise TryAgain(f"another host has taken disk {disk_id}")
    async with storage.merge_lock(disk_id):
        upper_path, lower_path = folder.layers / upper.name, folder.layers / upper.backing
        if await bitmaps.state(lower_path) is not bitmaps.State.MISSING:
            await bitmaps.remove(lower_path)
        await qemu.commit(upper_path)
        if entry is not None and entry.top == upper.name and entry.tracking is not None:
            await bitmaps.copy(upper_path, lower_path)
        await storage.transact(finish)


async def _merge_live(storage: Directory, entry: Entry, upper: Layer, running: Running) -> None:
    """QEMU goes on if this agent dies, so the record says what it was told."""
    folder, disk_id = storage.folder, entry.disk.disk_id
    await storage.transact(lambda: folder.commit(replace(folder.get(disk_id), merging=upper.name)))
    try:
        await live.commit(running, folder.layers / upper.name, folder.layers / upper.backing)
    finally:
        with trio.CancelScope(shield=True):
            await storage.settle(disk_id, running)
    if upper.name in [layer.name for layer in await storage.chain(disk_id)]:
        raise TryAgain(f"QEMU did not finish merging disk {entry.disk.name}")
