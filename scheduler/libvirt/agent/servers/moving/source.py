"""The host that a VM leaves: it drives the move, and ends it whatever has happened."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import libvirt
import trio

from scheduler.drivers.hypervisor import (
    Gone,
    HypervisorError,
    MigrationFailed,
    NextHost,
    NextSr,
    PowerState,
    Refused,
    TryAgain,
    Unreachable,
    WrongState,
)
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain, is_stalled
from scheduler.libvirt.agent.disks.copying import discard
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import renew_connections
from scheduler.libvirt.agent.servers import ports
from scheduler.libvirt.agent.servers.moving.tunnels import send_domain
from scheduler.libvirt.agent.servers.power import state_of
from scheduler.libvirt.agent.storage.base import Running
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.calls.moves import CheckTarget, EndMove, IsMoving, MoveVm, PrepareTarget, Readdress
from scheduler.libvirt.model import Move, Slot, Vm, device_name
from scheduler.libvirt.nvram import holds_tpm, lost_tpm
from scheduler.libvirt.wire import CONNECT_S, PIECE_BYTES, Agent

PREPARE_SHARE: Final = 0.3
"""A share of the progress of a live move."""
NOTIFY_S_MAX: Final = 10.0


def as_arrived(vm: Vm, move: Move) -> Vm:
    """The record that the target gets."""
    new_srs = {disk_id: sr for disk_id, _, sr in move.copied}

    def moved(slot: Slot) -> Slot:
        return replace(slot, sr=new_srs.get(slot.disk_id, slot.sr))

    return replace(
        vm,
        epoch=vm.epoch + 1,
        move=move,
        slots=tuple(map(moved, vm.slots)),
        cd=None if vm.cd is None else moved(vm.cd),
        drivers_cd=None if vm.drivers_cd is None else moved(vm.drivers_cd),
        snapshots=tuple(
            replace(each, disks=tuple((moved(slot), frozen) for slot, frozen in each.disks)) for each in vm.snapshots
        ),
    )


async def move_vm(host: Host, call: MoveVm, channel: Channel) -> None:
    async with host.locked_vm(call.server_id) as vm:
        power, domain = await state_of(host, vm)
        copied = {disk_id for disk_id, _, _ in call.move.copied}
        staying = (disk for disk in await renew_connections(host, vm) if disk.disk_id not in copied)
        move = replace(call.move, power=power, ring_epochs=tuple((disk.disk_id, disk.epoch) for disk in staying))
        xml = await _describe(host, vm, power, domain)
        target = Agent(*move.target_agent, host.access)
        try:
            await target.call(CheckTarget(as_arrived(vm, move), xml))
        except Unreachable as error:
            raise NextHost(str(error)) from error
        failure: HypervisorError | None = None
        try:
            await host.vms.save(replace(vm, move=move))
            host.changed()
            # The target's swtpm waits only five minutes, so the move queues before it is prepared.
            async with nullcontext() if domain is None else host.libvirt.workers.migrations:
                await _send(host, vm, move, domain, xml, channel)
        except HypervisorError as error:
            failure = error
        except OSError as error:
            failure = host.error_of(error)
        finally:
            with trio.CancelScope(shield=True):
                has_moved = await end(host, host.vms.get(vm.server_id))
        if not has_moved:
            if isinstance(failure, NextHost | NextSr | TryAgain):
                raise failure
            raise MigrationFailed(f"server {vm.name} stays on host {host.name}: {failure or 'its guest has stopped'}")


async def _describe(host: Host, vm: Vm, power: PowerState, domain: Domain | None) -> str:
    """The domain that the guest's memory belongs to, if it has any."""
    if power is not PowerState.HALTED and (await host.machine()).is_xen:
        raise Refused(f"host {host.name} runs Xen, from which only stopped servers move; stop server {vm.name} first")
    if domain is not None:
        return str(await host.libvirt.call(domain.XMLDesc, libvirt.VIR_DOMAIN_XML_MIGRATABLE))
    if power is PowerState.SUSPENDED:
        memory = str(host.vms.files(vm.server_id).memory)
        return str(await host.libvirt.call(host.libvirt.connection.saveImageGetXMLDesc, memory, 0))
    return ""


async def _send(host: Host, vm: Vm, move: Move, domain: Domain | None, xml: str, channel: Channel) -> None:
    files, target = host.vms.files(vm.server_id), Agent(*move.target_agent, host.access)
    share = 1.0 if domain is None else PREPARE_SHARE if move.copied else 0.0
    nvram = await trio.to_thread.run_sync(host.vms.read_nvram, vm.server_id)
    if vm.hardware.has_tpm and not holds_tpm(nvram):  # the move would delete files that may be readable again later
        raise lost_tpm(vm.name)
    prepared = await target.call(
        PrepareTarget(as_arrived(vm, move), xml, nvram),
        lambda done: channel.progress(done * share),
        _pieces_of(files.memory) if move.power is PowerState.SUSPENDED else None,
    )
    await host.vms.save(replace(vm, move=replace(move, prepared=True)))
    if domain is not None:
        for slot in vm.slots:
            device, storage = device_name(slot.position), host.storage(slot.sr)
            if device in prepared.devices and isinstance(storage, Directory):
                await storage.untrack(slot.disk_id, Running(host.libvirt, domain, device))
        await send_domain(host, vm, move, domain, prepared, lambda done: channel.progress(share + done * (1 - share)))


async def _pieces_of(path: Path) -> AsyncIterator[bytes]:
    async with await trio.open_file(path, "rb") as file:
        while piece := await file.read(PIECE_BYTES):
            yield piece


async def end(host: Host, vm: Vm) -> bool:
    """Keep the VM, or let go of it; True for the latter. The caller holds its lock. After an error, call it again."""
    if (move := vm.move) is None:
        return False
    target, domain = Agent(*move.target_agent, host.access), await host.domain(vm)
    asked = (move.target, move.target_agent[0])
    connections = await ports.export_connections(host, vm) if domain is None and move.is_live else ()
    if domain is not None:
        await _keep_running(host, move, domain)
    elif move.prepared and await target.call(EndMove(vm.server_id, move.move_id, True, asked, connections)):
        await ports.unplug(host, vm)
        for disk_id, old_sr, _ in move.copied:
            await discard(host, old_sr, disk_id, lambda disk: disk.user == vm.server_id)
        await host.vms.remove(vm.server_id)
        return True
    await host.vms.save(replace(vm, move=None))
    with trio.move_on_after(NOTIFY_S_MAX), suppress(HypervisorError):  # or the target asks, later
        await target.call(EndMove(vm.server_id, move.move_id, False, asked))
    return False


async def _keep_running(host: Host, move: Move, domain: Domain) -> None:
    """End the job of an abandoned migration, and resume the guest here.

    libvirt leaves a guest paused if its client dies after the memory was sent. Raises TryAgain until libvirt is done.
    """
    try:
        if (await host.libvirt.call(domain.jobInfo))[0] != libvirt.VIR_DOMAIN_JOB_NONE:
            await host.libvirt.call(domain.abortJob)
            raise TryAgain("libvirt has not ended the migration yet")
        is_paused = (await host.libvirt.call(domain.state))[0] == libvirt.VIR_DOMAIN_PAUSED
        if move.power is PowerState.RUNNING and is_paused and not await host.libvirt.call(is_stalled, domain):
            await host.libvirt.call(domain.resume)
    except (Gone, WrongState) as error:
        raise TryAgain(f"libvirt is ending the migration: {error}") from error


async def is_moving(host: Host, call: IsMoving, channel: Channel) -> bool:
    host.require_self(call.asked)
    vm = host.vms.find(call.server_id)
    return vm is not None and vm.move is not None and vm.move.move_id == call.move_id


async def readdress(host: Host, call: Readdress, channel: Channel) -> None:
    """See `Readdress`. A move that is still at work keeps the lock, and so reaches the other host."""
    with trio.move_on_after(2 * CONNECT_S):
        async with host.locks[call.server_id]:
            vm = host.vms.find(call.server_id)
            if vm is not None and vm.move is not None and vm.move.move_id == call.move_id:
                move = replace(vm.move, source_agent=call.source_agent, target_agent=call.target_agent)
                await host.vms.save(replace(vm, move=move))
            return
    raise TryAgain(f"server {call.server_id} is being moved")


HANDLERS: Final[Handlers] = {MoveVm: move_vm, IsMoving: is_moving, Readdress: readdress}
