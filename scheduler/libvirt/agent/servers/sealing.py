"""Seals the files that a host keeps of a server, once that has an encrypted disk on the ring.

See `docs/decisions/the-tpm-travels-with-the-nvram.md`.

Invariants:
- Whoever brings a server to this host calls `arrive` before it writes the server's UEFI variables or TPM state.
- A server stays sealed for as long as it stays on this host.
- The files that a domain has open are converted only after that has ended.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import ring_of, ring_slots
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.agent.vms import FOLDER_MODE
from scheduler.libvirt.model import Disk, Vm

PASS_S: Final = 1.0
"""The least time between two passes over the host's servers."""
RETRY_S: Final = 10.0

log = structlog.get_logger("scheduler.agent")


async def arrive(host: Host, vm: Vm) -> None:
    """Have a VM's new files sealed if it has an encrypted disk. Raises HypervisorError, OSError."""
    if (ring := ring_of(host)) is not None and ring.config.master_id and await _is_wanted(host, ring, vm):
        sealer = host.vms.files(vm.server_id).sealer
        await trio.Path(sealer.marker.parent).mkdir(FOLDER_MODE, exist_ok=True)
        await trio.to_thread.run_sync(sealer.begin, ring.config.master_id)


async def seal(host: Host, vm: Vm) -> bool:
    """Do `arrive`, convert the files that are there, and return whether the VM is sealed.

    The caller holds the lock of the VM, which has no domain here.
    """
    await arrive(host, vm)
    if not await trio.to_thread.run_sync(host.vms.files(vm.server_id).sealer.master_id):
        return False
    await host.vms.seal(vm.server_id, is_idle=True)
    return True


async def _is_wanted(host: Host, ring: RingStorage, vm: Vm) -> bool:
    if await trio.to_thread.run_sync(host.vms.files(vm.server_id).sealer.master_id):
        return True
    if not (slots := ring_slots(vm)):
        return False
    # Only the list says what is encrypted, and finding a disk brings the list up to date.
    found = [await ring.find(slot.disk_id) for slot in slots]
    if None in found and ring.config.encrypts:  # a move is about to make it
        return True
    encrypted = _encrypted_ids((await ring.list_disks()).disks)
    return any(slot.disk_id in encrypted for slot in slots)


def _encrypted_ids(disks: Iterable[Disk]) -> set[str]:
    return {disk.disk_id for disk in disks if disk.replication and disk.replication.encryption}


async def keep_sealing(host: Host) -> None:
    """Seal the servers whose disks get encrypted, and follow the master key. Runs until cancelled."""
    done: dict[str, tuple[str, bool]] = {}
    while True:
        change = host.next_change
        wait_s = float("inf")
        if (ring := ring_of(host)) is not None and ring.config.master_id:
            wait_s = await _seal_all(host, ring, done)
            await trio.sleep(PASS_S)
        with trio.move_on_after(wait_s):
            await change.wait()


async def _seal_all(host: Host, ring: RingStorage, done: dict[str, tuple[str, bool]]) -> float:
    """Make one pass, and return how soon the next is due if nothing changes.

    `done` has, by the VM's uuid, the master key that its files are under, and whether none of them is left plain.
    """
    vms, master_id, wait_s = list(host.vms), ring.config.master_id, float("inf")
    for uuid in done.keys() - {vm.uuid for vm in vms}:
        del done[uuid]
    if not (vms := [vm for vm in vms if done.get(vm.uuid) != (master_id, True)]):
        return wait_s
    try:
        encrypted = _encrypted_ids((await ring.list_disks()).disks)
    except HypervisorError:
        encrypted, wait_s = set(), RETRY_S
    for vm in vms:
        files = host.vms.files(vm.server_id)
        if not any(slot.disk_id in encrypted for slot in ring_slots(vm)) and not files.sealer.marker.exists():
            continue
        if host.locks[vm.server_id].locked() or vm.unfinished or vm.move is not None:
            wait_s = 0.0
            continue
        try:
            await _seal_one(host, vm, master_id, done)
        except (HypervisorError, OSError) as error:
            log.warning("a server's files are not sealed yet", server=vm.name, reason=str(error))
            wait_s = min(wait_s, RETRY_S)
    return wait_s


async def _seal_one(host: Host, vm: Vm, master_id: str, done: dict[str, tuple[str, bool]]) -> None:
    files = host.vms.files(vm.server_id)
    async with host.locked_vm(vm.server_id) as vm:
        is_idle = await host.domain(vm) is None
        before = await trio.to_thread.run_sync(files.plain)
        if is_idle or done.get(vm.uuid) != (master_id, False):
            await trio.to_thread.run_sync(files.sealer.begin, master_id)
            await host.vms.seal(vm.server_id, is_idle=is_idle)
        left = await trio.to_thread.run_sync(files.plain)
        done[vm.uuid] = master_id, is_idle or not left
        if left != before:
            host.changed()
