"""A host's part in another one's failure, and its last defence against a second writer.

Invariants:
- A disk's holder changes only from a host that the caller names, and only while the disk belongs to the same server.
- A takeover takes a disk on the ring only if its holder and epoch are still those that the caller saw.
- All hosts take a server's disks in the same order, and stop at the first that they lose. So one host wins them all.
- The disks are taken before the VM's record is written, so a new home never has a VM that it may not start.
- A takeover raises the epoch of each disk on the ring, so the target of an earlier move can no longer take it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextHost, Refused, TryAgain
from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN
from scheduler.libvirt.agent import tpm
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports.report import read_domains
from scheduler.libvirt.agent.ring import ring_of, ring_slots
from scheduler.libvirt.agent.servers import sealing
from scheduler.libvirt.agent.servers.changes import require_firmware
from scheduler.libvirt.agent.servers.power import cut, require_bridges
from scheduler.libvirt.agent.storage.base import evict
from scheduler.libvirt.agent.vms import FOLDER_MODE
from scheduler.libvirt.calls.host import Describe
from scheduler.libvirt.calls.ring import RING_SR, ListSilentHosts
from scheduler.libvirt.calls.takeover import Forget, FreeDisk, Probe, TakeDisks, TakeOver
from scheduler.libvirt.model import Disk, Vm
from scheduler.libvirt.probe import machine_answers
from scheduler.libvirt.ring_report import waits_for_ring
from scheduler.libvirt.wire import Agent

GUARD_S: Final = 5.0

log = structlog.get_logger("scheduler.agent")


async def probe(host: Host, call: Probe, channel: Channel) -> bool:
    return await machine_answers(call.address)


async def take_disks(host: Host, call: TakeDisks, channel: Channel) -> None:
    async with host.locks[call.server_id]:
        vm = host.vms.find(call.server_id)
        if call.as_home:
            if vm is None or vm.move is not None:
                return
            await _cut_if_shut_out(host, vm, call)
        await _take_disks(host, call.server_id, call)


async def _cut_if_shut_out(host: Host, vm: Vm, call: TakeDisks) -> None:
    """A guest that has lost a disk on the ring must not get it back: another one may have written to it meanwhile."""
    for slot in ring_slots(vm):
        if (disk := await host.storage(RING_SR).find(slot.disk_id)) is not None and _is_offered(call, disk):
            await cut(host, vm, is_failure=True)
            break


def _is_offered(call: TakeDisks | TakeOver, disk: Disk) -> bool:
    """Whether the caller lets this host take the disk from its holder."""
    if disk.sr != RING_SR:
        return disk.holder in call.from_hosts
    is_as_seen = (disk.disk_id, disk.holder, disk.epoch) in call.ring_disks
    return is_as_seen and disk.holder in (*call.from_hosts, *call.silent_hosts)


async def _take_disks(host: Host, server_id: str, call: TakeDisks | TakeOver) -> None:
    def taken(disk: Disk) -> Disk:
        return replace(disk, holder=host.uuid) if _is_offered(call, disk) and disk.user == server_id else disk

    for report in await host.watch.reports(each for each in host.storages.values() if each.shared):
        for disk in report.disks:
            if taken(disk) != disk:
                with suppress(Gone):
                    await host.storage(disk.sr).change(disk.disk_id, taken)


async def take_over(host: Host, call: TakeOver, channel: Channel) -> None:
    vm = call.vm
    async with host.locks[vm.server_id]:
        present = host.vms.find(vm.server_id)
        if present is not None and present.is_arriving_at(host.uuid):
            raise TryAgain(f"host {host.name} has not ended the move of server {vm.name} yet")
        if present is not None and present.uuid == vm.uuid and present.epoch >= vm.epoch:
            return
        if present is not None and (present.uuid != vm.uuid or await host.domain(present) is not None):
            raise NextHost(f"host {host.name} still has an earlier copy of server {vm.name}")
        await require_bridges(host, vm)
        await tpm.require(host, vm)
        await require_firmware(host, vm.firmware)
        for slot in vm.media:
            disk = await host.storage(slot.sr).find(slot.disk_id)  # take none unless all answer, and are offered
            if disk is not None and disk.sr == RING_SR:
                _taken(host, call, disk)
        if call.is_unasked and call.silent_hosts:
            await _require_silence(host, call)
        await _require_stall(host, call)
        await _fence_ring_disks(host, call)
        await _take_disks(host, vm.server_id, call)
        vm = await _with_held_disks(host, vm)
        for slot in vm.slots:
            await evict(host.storage(slot.sr), await host.disk(slot.sr, slot.disk_id))
        await cut(host, vm)  # memory that was saved here before does not fit the disks any more
        files = host.vms.files(vm.server_id)
        await trio.to_thread.run_sync(partial(files.folder.mkdir, FOLDER_MODE, exist_ok=True))
        await sealing.arrive(host, vm)
        if present is None or not call.is_home:
            await trio.to_thread.run_sync(files.write_nvram, call.nvram)
        await host.vms.save(vm)
        host.runs.note_interrupted(vm.uuid)
        log.warning("a failed host's server is taken over", server=vm.name)


async def _require_silence(host: Host, call: TakeOver) -> None:
    """Raise TryAgain unless this host finds the server's host silent too. The call may be served late, when that is back."""
    silent_s = (await ring.call(ListSilentHosts())).silent_s if (ring := ring_of(host)) else {}
    stalled_host = call.stalled_on[0] if call.stalled_on else ""
    if any(silent_s.get(each, 0.0) < FAILOVER_AFTER_S_MIN for each in call.silent_hosts if each != stalled_host):
        raise TryAgain(f"host {host.name} does not confirm that the host of server {call.vm.name} is silent")


async def _require_stall(host: Host, call: TakeOver) -> None:
    """Ask the server's host whether the guest still waits. It may have resumed since the call was sent. Raises TryAgain."""
    if call.stalled_on is None:
        return
    _, name, address = call.stalled_on
    try:
        report = await Agent(name, address, host.access).call(Describe())
    except HypervisorError as error:
        raise TryAgain(f"host {host.name} cannot ask host {name} about server {call.vm.name}: {error}") from error
    ring = next((sr for sr in report.srs if sr.facts.uuid == RING_SR), None)
    if not any(each.vm.uuid == call.vm.uuid and waits_for_ring(each, ring) for each in report.vms):
        raise TryAgain(f"server {call.vm.name} no longer waits for its disks on host {name}")


def _taken(host: Host, call: TakeOver, disk: Disk) -> Disk:
    """The record of a disk on the ring after the takeover. Raises TryAgain if another host has won it."""
    if disk.user != call.vm.server_id:
        return disk
    if disk.holder != host.uuid and not _is_offered(call, disk):
        raise TryAgain(f"disk {disk.name} is held by a host that is not fenced")
    return replace(disk, holder=host.uuid, epoch=disk.epoch + 1)


async def _fence_ring_disks(host: Host, call: TakeOver) -> None:
    """Take the VM's disks on the ring. From then on their copies refuse the old holder, which may still be running."""
    for slot in ring_slots(call.vm):
        with suppress(Gone):
            await host.storage(slot.sr).change(slot.disk_id, partial(_taken, host, call))


async def _with_held_disks(host: Host, vm: Vm) -> Vm:
    """Return the VM without the volumes that have left it, and check that this host holds the rest.

    The record is from the failed host's last report, so a volume may have left it since.
    """
    left = set()
    for slot in vm.media:
        disk = await host.storage(slot.sr).find(slot.disk_id)
        if disk is None or disk.attached_to != vm.server_id:
            if slot.position == 0 and slot is not vm.cd:
                raise Refused(f"server {vm.name} no longer has its boot disk {slot.disk_id}")
            left.add(slot.disk_id)
        elif disk.holder != host.uuid:
            raise TryAgain(f"disk {disk.name} is held by a host that is not fenced")
    return vm.without(left)


async def free_disk(host: Host, call: FreeDisk, channel: Channel) -> None:
    def freed(disk: Disk) -> Disk:
        if (disk.holder, disk.attached_to, disk.server_id) != (call.from_host, call.server_id, ""):
            return disk
        return replace(disk, holder="", attached_to="")

    with suppress(Gone):
        if freed(disk := await host.disk(call.sr, call.disk_id)) != disk:
            await evict(host.storage(call.sr), disk)
        await host.storage(call.sr).change(call.disk_id, freed)


async def forget(host: Host, call: Forget, channel: Channel) -> None:
    if (stale := host.vms.find(call.server_id)) is not None and stale.epoch <= call.epoch_max:
        host.interrupt(call.server_id)
    async with host.locks[call.server_id]:
        vm = host.vms.find(call.server_id)
        if vm is not None and vm.uuid == call.uuid and vm.epoch <= call.epoch_max:
            await cut(host, vm)
            await host.vms.remove(vm.server_id)
            log.info("a server that has restarted elsewhere is forgotten", server=vm.name)


async def guard_disks(host: Host) -> None:
    """Destroy domains whose disks name another holder: this host was declared dead, and is not. Runs until cancelled."""
    while True:
        with suppress(HypervisorError, OSError):
            await _guard(host)
        await trio.sleep(GUARD_S)


async def _guard(host: Host) -> None:
    """Cut the power of each running VM whose disk on shared storage is held by another host.

    It takes none of the servers' locks, which a backup or a move can hold for hours. A storage that is away proves
    nothing.
    """
    shared = {sr: storage for sr, storage in host.storages.items() if storage.shared}
    if not (vms := [vm for vm in host.vms if any(slot.sr in shared for slot in vm.slots)]):
        return
    domains = await host.libvirt.call(read_domains, host.libvirt.connection)
    vms = [vm for vm in vms if vm.uuid in domains]
    reports = await host.watch.reports(
        shared[sr] for sr in {slot.sr for vm in vms for slot in vm.slots} & shared.keys()
    )
    holders = {(disk.sr, disk.disk_id): disk.holder for report in reports for disk in report.disks}
    for vm in vms:
        allowed = {"", host.uuid, *((vm.move.source, vm.move.target) if vm.move else ())}
        for slot in (each for each in vm.slots if holders.get((each.sr, each.disk_id), "") not in allowed):
            # The ring may list an old record while copies are away. It finds one only in a majority of them.
            with suppress(HypervisorError):
                if (await host.disk(slot.sr, slot.disk_id)).holder not in allowed:
                    await cut_dispossessed(host, vm)
                    break


async def cut_dispossessed(host: Host, vm: Vm) -> None:
    """Handle a VM of whose disks one was found deleted or with another holder, after `vm` had been read."""
    # A disk is taken before it enters a record and released after it has left, so the record must not have changed.
    if host.vms.find(vm.server_id) is vm:
        log.error("a running server's disk was taken or deleted; its power is cut", server=vm.name)
        await cut(host, vm, is_failure=True)


HANDLERS: Final[Handlers] = {
    Probe: probe,
    TakeDisks: take_disks,
    TakeOver: take_over,
    FreeDisk: free_disk,
    Forget: forget,
}
