"""Merging the layers that deleted snapshots leave in directory storage, so that space comes back and chains stay short.

Problem: a merge rewrites a file for minutes, perhaps under a running guest, and must survive a crash.

Idea: nobody can notice a merge, so it can be given up at any moment, and it gives way when anybody else wants the disk.
Without a domain, a layer is written into the hidden one below it (`layers.mergeable`), which is then renamed over it. A
domain pulls hidden layers up into its top (`storage/pulls.py`), the only file that AppArmor lets it write. Below a snapshot
a pull frees no space. There, and when a pull lacks room or time, a domain without AppArmor merges downwards.

Rejected: merging the top downwards. After QEMU's switch to the lower file, a power cut would leave a record that names the
stale upper one. See docs/decisions/disks-are-qcow2-chains.md for more.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Final

import structlog
import trio

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage import bitmaps, live, pulls, qemu
from scheduler.libvirt.agent.storage.base import Running
from scheduler.libvirt.agent.storage.directory import FREE_BYTES_MIN, Directory
from scheduler.libvirt.agent.storage.layers import CHAIN_MAX, DiskEntry, Layer, Pull, chain, is_image
from scheduler.libvirt.wire import first_error

BRIEF_S: Final = 5.0
POLL_EVERY_S: Final = 5.0
RETRY_S: Final = 60.0
WATCH_S: Final = 0.2
_JOB_FAILED: Final = "QEMU's block job failed; see libvirt's log on the host"

log = structlog.get_logger("scheduler.agent")


async def keep_merging(host: Host) -> None:
    retry_at, domains = 0.0, set[int]()
    while True:
        await trio.sleep(POLL_EVERY_S)
        before = domains
        if is_retry := trio.current_time() >= retry_at:
            retry_at = trio.current_time() + RETRY_S
            with suppress(HypervisorError):
                domains = set(await host.libvirt.call(host.libvirt.connection.listDomainsID))
        for storage in [each for each in host.storages.values() if isinstance(each, Directory)]:
            # A domain that has ended leaves the layers that were not worth a pull.
            if storage.has_changed or before - domains or (is_retry and storage.has_unmerged):
                storage.has_changed = False
                storage.has_unmerged = True
                with suppress(HypervisorError, OSError):  # the storage's report tells what is wrong with it
                    storage.has_unmerged = not await merge_all(host, storage)


async def merge_all(host: Host, storage: Directory) -> bool:
    """Merge what this host may. False if something is left for later."""

    def wanting() -> set[str]:
        entries, layers = storage.folder.entries(), storage.folder.all_layers()
        uppers = storage.folder.mergeable(layers)
        found = {
            entry.family for entry in entries.values() if entry.is_merging or uppers.keys() & chain(layers, entry.top)
        }
        return {each for each in found if each not in entries or entries[each].disk.holder in ("", host.uuid)}

    wanted = await storage.transact(wanting)
    for disk_id in {*storage.merge_faults, *storage.paces} - wanted:
        storage.paces.pop(disk_id, None)
        _note(host, storage, disk_id, "")
    return all([await _try_merge(host, storage, disk_id) for disk_id in sorted(wanted)])


async def merge_briefly(host: Host, disks: Iterable[tuple[str, str]]) -> None:
    """Merge the layers of these SRs and disk ids for up to BRIEF_S, so that small merges end before the caller answers.

    Call it right after a deletion, without locks.
    """
    deadline = trio.current_time() + BRIEF_S
    for sr, disk_id in disks:
        if isinstance(storage := host.storages.get(sr), Directory):
            with trio.move_on_at(deadline) as brief:
                await _try_merge(host, storage, disk_id)
            if brief.cancelled_caught and disk_id not in storage.merge_faults:
                await _note_error(host, storage, disk_id, TryAgain("the host has not finished merging them"))


async def _try_merge(host: Host, storage: Directory, disk_id: str) -> bool:
    try:
        is_done = await merge(host, storage, disk_id)
    except (HypervisorError, OSError) as error:
        await _note_error(host, storage, disk_id, error)
        return False
    _note(host, storage, disk_id, "")
    return is_done


async def _note_error(host: Host, storage: Directory, disk_id: str, error: Exception) -> None:
    """Note why a disk's layers were not merged. A failure is reported at once, and a delay once the chain is too long."""
    with suppress(HypervisorError, OSError):  # the storage's report tells what is wrong with it
        found = await storage.transact(lambda: _survey(storage, disk_id))
        if (found.excess_count and not found.has_backup) or not isinstance(error, TryAgain | Gone | WrongState):
            _note(host, storage, disk_id, f"disk {found.name} has {found.layer_count} layers: {error}")


def _note(host: Host, storage: Directory, disk_id: str, fault: str) -> None:
    if fault == storage.merge_faults.get(disk_id, ""):
        return
    if fault:
        log.warning("a disk's layers were not merged; this is tried again", disk=disk_id, reason=fault)
        storage.merge_faults[disk_id] = fault
    else:
        del storage.merge_faults[disk_id]
    host.changed()


async def merge(host: Host, storage: Directory, disk_id: str) -> bool:
    """The layers of a disk and its snapshots. False if some must wait. Raises Refused, NextSr, TryAgain."""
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
    """Wait until another call on this host needs the disk, or another host takes it. Then raise TryAgain."""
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
    may_pull, pace = True, storage.paces.setdefault(disk_id, pulls.Pace())
    while True:
        entry = None if disk is None else await storage.settle(disk_id, running)
        bytes_max = pace.bytes_max(entry.top if entry else "", trio.current_time())
        found = await storage.transact(partial(_survey, storage, disk_id, bytes_max))
        idle = [upper for upper in found.uppers if not is_open or upper.name not in found.in_use]
        if fitting := [upper for upper in idle if upper.name in found.fitting]:
            await _merge_files(storage, disk_id, entry, fitting[0])
        elif running is None or entry is None:
            break
        elif found.has_backup:
            raise TryAgain("a merge is cheaper once the running backup has ended")
        elif found.commits and not await live.is_confined(running):
            await _commit(storage, entry, found.commits[0], running)
        elif found.pull_depth and may_pull:
            may_pull = False  # a busy guest fills each new top
            pace.top = entry.top
            pace.pull_bytes = found.pull_bytes
            await _pull(storage, entry, found, running)
            pace.top = ""
        else:
            break
        host.changed()
    if idle:
        raise NextSr(_no_room(storage))
    if running is not None and found.obstacle:
        raise NextSr(f"{found.obstacle}; stopping its server for a while also merges them")
    if found.excess_count and running is None:
        raise TryAgain("they are merged once its server stops")
    return not found.excess_count


@dataclass(frozen=True)
class _Survey:
    """The layers of a disk and its snapshots."""

    name: str
    layer_count: int
    """The layers of the longest chain."""
    in_use: list[str]
    """The disk's own chain."""
    uppers: list[Layer]
    """The layers that can be merged downwards, lowest first."""
    fitting: set[str]
    """Those of them for which there is room. A merge that fills the storage pauses every guest on it."""
    commits: list[Layer]
    """Those of the fitting ones that a domain without AppArmor should merge."""
    has_backup: bool
    excess_count: int
    pull_depth: int
    pull_bytes: int
    obstacle: str
    """Why fewer layers are pulled than are due."""


def _survey(storage: Directory, disk_id: str, pull_bytes_max: int = sys.maxsize) -> _Survey:
    folder = storage.folder
    layers, room_bytes = folder.all_layers(), _room_bytes(storage)
    members = {key: entry for key, entry in folder.entries().items() if entry.family == disk_id}
    chains = {key: chain(layers, entry.top) for key, entry in members.items()}
    in_use, mergeable = chains.get(disk_id, []), folder.mergeable(layers)
    names = dict.fromkeys(name for each in chains.values() for name in reversed(each))
    taken = {name: (folder.layers / name).stat().st_blocks * 512 for name in names}
    uppers = [mergeable[name] for name in names if name in mergeable]
    fitting = [each for each in uppers if min(taken[each.name], each.size_bytes - taken[each.backing]) <= room_bytes]
    branches = {layer.backing for layer in layers.values() if layer.name not in in_use}
    of_snapshots = {name for key, each in chains.items() if key != disk_id for name in each if name in in_use}
    # Images, adopted files and the layers of lost records stay in the chain.
    ours = folder.hidden() | {entry.top for entry in members.values()}
    pullable = takewhile(lambda n: n in ours and not is_image(n) and not (folder.layers / n).is_symlink(), in_use)
    spare = {upper.backing for upper in uppers}
    measured = [pulls.Measured(layers[name].size_bytes, taken[name], name in spare) for name in pullable]
    excess_count = pulls.excess(sum(each.is_spare for each in measured[2:]), len(in_use))
    # A pull may take hours, and frees nothing until it ends. Half of the room is left to the guests.
    due, depth = (
        pulls.depth(measured[0], measured[1:], excess_count, limit) if measured else 0
        for limit in (sys.maxsize, min(room_bytes // 2, pull_bytes_max))
    )
    obstacle = ""
    if due > max(depth, 1):
        is_cramped = room_bytes // 2 < pull_bytes_max
        obstacle = _no_room(storage) if is_cramped else "snapshots or backups come too often for the merge to end"
    committed = (set(in_use[1:]) if obstacle else of_snapshots) - branches
    return _Survey(
        members[disk_id].disk.name if disk_id in members else disk_id,
        max(map(len, chains.values()), default=0),
        in_use,
        uppers,
        {upper.name for upper in fitting},
        [upper for upper in fitting if upper.name in committed],
        any(key.startswith(BACKUP_DISK) and entry.top in in_use[1:2] for key, entry in members.items()),
        excess_count,
        depth,
        sum(each.taken_bytes for each in measured[1 : depth + 1]),
        obstacle,
    )


def _room_bytes(storage: Directory) -> int:
    space = os.statvfs(storage.folder.path)
    return max(0, space.f_bavail * space.f_frsize - FREE_BYTES_MIN)


def _no_room(storage: Directory) -> str:
    return f"storage {storage.name} has too little free space for the merge"


async def _keep_room(storage: Directory) -> None:
    """Watch the free space, and raise NextSr when a quarter of it is left. Guests and other hosts use the same space."""
    floor_bytes = await trio.to_thread.run_sync(_room_bytes, storage) // 4
    while await trio.to_thread.run_sync(_room_bytes, storage) > floor_bytes:  # noqa: ASYNC110
        await trio.sleep(WATCH_S)
    raise NextSr(_no_room(storage))


async def _merge_files(storage: Directory, disk_id: str, entry: DiskEntry | None, upper: Layer) -> None:
    """Merge a layer into the one below, while no domain has them open.

    Whoever wants to write to the disk changes its record first. So if that is unchanged, the lower file has it all.
    """
    folder = storage.folder

    def finish() -> None:
        uppers = folder.mergeable(folder.all_layers())
        if folder.find(disk_id) != entry or uppers.get(upper.name) != upper:
            raise TryAgain(f"another host has changed disk {disk_id}")
        folder.rename_layer(upper.backing, upper.name)

    if entry is not None and entry.disk.holder not in ("", folder.host):
        raise TryAgain(f"another host has taken disk {disk_id}")
    upper_path, lower_path = folder.layers / upper.name, folder.layers / upper.backing
    # A commit that gives way breaks the upper file's bitmap. So a large top is replaced first, and a small one is finished.
    is_tracked = entry is not None and entry.top == upper.name and entry.tracking is not None
    is_small = (await trio.Path(upper_path).stat()).st_blocks * 512 < pulls.SMALL_TOP_BYTES
    if entry is not None and is_tracked and not is_small and len(await storage.chain(disk_id)) < CHAIN_MAX:
        await storage.push(entry)
        return
    async with storage.merge_lock(disk_id):
        if await bitmaps.state(lower_path) is not bitmaps.State.MISSING:
            await bitmaps.remove(lower_path)
        with trio.CancelScope(shield=is_tracked and is_small):
            await qemu.commit(upper_path)
        if is_tracked:
            await bitmaps.copy(upper_path, lower_path)
        await storage.transact(finish)


async def _pull(storage: Directory, entry: DiskEntry, found: _Survey, running: Running) -> None:
    """Have QEMU copy lower layers into the top of a running disk.

    QEMU goes on if this agent dies, so the record says what it was told.
    """
    folder, disk_id, pull = storage.folder, entry.disk.disk_id, Pull(entry.top, found.in_use[1])
    await storage.transact(lambda: folder.commit(replace(folder.get(disk_id), pull=pull)))
    try:
        with first_error():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_keep_room, storage)
                await live.pull(running, [*found.in_use, ""][found.pull_depth + 1])
                nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            await storage.settle(disk_id, running)
    if pull.backing in [layer.name for layer in await storage.chain(disk_id)]:
        raise Refused(_JOB_FAILED)


async def _commit(storage: Directory, entry: DiskEntry, upper: Layer, running: Running) -> None:
    """Have QEMU merge a layer of a running disk into the one below.

    QEMU goes on if this agent dies, so the record says what it was told.
    """
    folder, disk_id = storage.folder, entry.disk.disk_id
    await storage.transact(lambda: folder.commit(replace(folder.get(disk_id), merging=upper.name)))
    try:
        await live.commit(running, folder.layers / upper.name, folder.layers / upper.backing)
    finally:
        with trio.CancelScope(shield=True):
            await storage.settle(disk_id, running)
    if upper.name in [layer.name for layer in await storage.chain(disk_id)]:
        raise Refused(_JOB_FAILED)
