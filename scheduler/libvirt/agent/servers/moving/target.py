"""The host that a VM goes to: it checks and prepares the move, and decides it."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, fromstring

import libvirt
import trio

from scheduler.drivers.cpus import lacks
from scheduler.drivers.hypervisor import MigrationFailed, NextHost, PowerState, Refused, TryAgain, Unreachable
from scheduler.libvirt.agent import tpm
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.cpu import features_in, model_features
from scheduler.libvirt.agent.disks.copying import discard, finish
from scheduler.libvirt.agent.domain_xml import relocated, text_of
from scheduler.libvirt.agent.files import read_record, sync, write_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.machine import DOMAIN_TYPES
from scheduler.libvirt.agent.servers import holding, ports, sealing
from scheduler.libvirt.agent.servers.changes import require_firmware
from scheduler.libvirt.agent.servers.moving.disks import copy_disks, take_disks, take_ring_disks
from scheduler.libvirt.agent.servers.moving.tunnels import sockets_folder
from scheduler.libvirt.agent.servers.power import cut, prepare_files, require_bridges, require_room, state_of
from scheduler.libvirt.agent.servers.snapshots import NVRAM_BYTES_MAX, nvram_bytes
from scheduler.libvirt.agent.socket_folders import make_sockets_folder
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.calls.moves import CheckTarget, EndMove, IsMoving, Prepared, PrepareTarget
from scheduler.libvirt.model import Move, Vm
from scheduler.libvirt.wire import Agent


@dataclass(frozen=True)
class Decision:
    """How a move has ended. It is kept for good: the source may be silent for any length of time before it asks."""

    committed: bool


def _decision_file(host: Host, move_id: str) -> Path:
    return host.settings.folder / "moves" / f"{checked_id(move_id)}.json"


async def _decision(host: Host, move_id: str) -> Decision | None:
    return await trio.to_thread.run_sync(read_record, _decision_file(host, move_id), Decision)


async def _decide(host: Host, move_id: str, committed: bool) -> None:
    def write(path: Path) -> None:
        if not path.parent.exists():
            path.parent.mkdir(0o700)
            sync(path.parent.parent)
        write_record(path, Decision(committed))

    await trio.to_thread.run_sync(write, _decision_file(host, move_id))


async def check_target(host: Host, call: CheckTarget, channel: Channel) -> None:
    vm = call.vm
    assert vm.move is not None
    if vm.move.target != host.uuid:
        raise NextHost(f"another host answers at the address of {vm.move.target_agent[0]}")
    if host.vms.find(vm.server_id) is not None:
        raise TryAgain(f"host {host.name} still has an earlier copy of server {vm.name}")
    if nvram_bytes(vm) and nvram_bytes(vm, *host.vms) > NVRAM_BYTES_MAX:
        raise NextHost(f"host {host.name} has no room for the UEFI variables and TPM of the snapshots of {vm.name}")
    await require_bridges(host, vm)
    await tpm.require(host, vm)
    await require_firmware(host, vm.firmware)
    for sr in {*(slot.sr for slot in vm.media), *(sr for _, _, sr in vm.move.copied)}:
        host.storage(sr)
    if vm.move.is_live:
        await require_room(host, vm)
    if call.domain:
        await _require_compatible(host, vm, call.domain)


async def _require_compatible(host: Host, vm: Vm, xml: str) -> None:
    """A guest that has seen a CPU feature crashes on a host without it."""
    domain, hypervisor = fromstring(xml), (await host.machine()).hypervisor
    advice = f"stop server {vm.name}, then move it"
    if hypervisor == "xen":
        raise NextHost(f"host {host.name} runs Xen, to which only stopped servers move; {advice}")
    if domain.get("type") != DOMAIN_TYPES[hypervisor]:
        raise NextHost(
            f"host {host.name} uses {hypervisor}, and the guest was started with another hypervisor; {advice}"
        )
    cpu, system = domain.find("cpu"), domain.find("os/type")
    assert system is not None
    connection, place = host.libvirt.connection, (None, system.get("arch"), system.get("machine"), domain.get("type"))
    try:
        await host.libvirt.call(connection.getDomainCapabilities, *place)
    except Refused as error:
        raise NextHost(f"the QEMU of host {host.name} lacks the machine {system.get('machine')}; upgrade it") from error
    if cpu is not None:
        try:
            flags = libvirt.VIR_CONNECT_COMPARE_CPU_FAIL_INCOMPATIBLE
            await host.libvirt.call(connection.compareHypervisorCPU, *place, text_of(cpu), flags)
        except Refused as error:
            if why := await _cpu_obstacle(host, cpu, error):
                raise NextHost(f"host {host.name} {why}; {advice}", "CPU_INCOMPATIBLE") from error


async def _cpu_obstacle(host: Host, cpu: Element, refusal: Refused) -> str:
    """Say why this host can't run a CPU that libvirt refuses. Empty if it can: libvirt also refuses some usable models."""
    offer, vendor = (await host.machine()).cpu_offer, cpu.findtext("vendor")
    if offer is None or cpu.findtext("model") not in offer.models:
        return f"refuses the guest's CPU: {refusal}"
    if vendor and vendor != offer.cpu.vendor:
        return f"has a CPU from {offer.cpu.vendor}, not from {vendor}"
    needed = await host.libvirt.call(features_in, cpu, partial(model_features, host.libvirt.connection))
    missing = needed - offer.cpu.names
    return lacks(missing) if missing else ""


async def prepare_target(host: Host, call: PrepareTarget, channel: Channel) -> Prepared:
    vm, move = call.vm, call.vm.move
    assert move is not None
    async with host.locks[vm.server_id]:
        if await _decision(host, move.move_id) is not None:
            raise MigrationFailed("the move has ended already")
        if host.vms.find(vm.server_id) is not None:
            raise TryAgain(f"host {host.name} still has an earlier copy of server {vm.name}")
        files = host.vms.files(vm.server_id)
        await sealing.arrive(host, vm)
        await host.vms.save(vm)
        host.changed()
        await trio.to_thread.run_sync(files.write_nvram, call.nvram)
        if move.power is PowerState.SUSPENDED:
            await _receive_memory(files.memory, channel)
        devices, shallow = await copy_disks(host, vm, move, channel.progress)
        if not move.is_live:
            return Prepared()
        await ports.plug_domain(host, vm, call.domain)
        media = {}
        for slot in vm.media:
            disk = await host.disk(slot.sr, slot.disk_id)
            media[slot.disk_id] = await holding.described(host, vm, disk)
        await prepare_files(host, vm)
        await trio.Path(files.console_log).touch(0o640)
        folder = await make_sockets_folder(host, sockets_folder(host, move))
        xml = await tpm.attach(host, vm, relocated(call.domain, vm, files, media), folder)
        return Prepared(xml, str(folder), devices, shallow)


async def _receive_memory(path: Path, channel: Channel) -> None:
    await trio.Path(path).touch(0o660)
    async with await trio.open_file(path, "wb") as file:
        async for piece in channel.pieces():
            await file.write(piece)
        await file.flush()
        await trio.to_thread.run_sync(os.fsync, file.fileno())


async def end_move(host: Host, call: EndMove, channel: Channel) -> bool:
    host.require_self(call.asked)
    async with host.locks[call.server_id]:
        if (vm := host.vms.find(call.server_id)) is not None and vm.is_arriving_at(host.uuid):
            await ports.import_connections(host, vm, call.connections)
        return await end(host, call.server_id, call.move_id, call.commit)


async def end(host: Host, server_id: str, move_id: str, commit: bool) -> bool:
    """Commit or abandon a move like `end_move`, for a caller that holds the server's lock.

    Return whether it is committed. After an error, call it again.
    """
    vm, decision = host.vms.find(server_id), await _decision(host, move_id)
    if vm is None or vm.move is None or vm.move.move_id != move_id:
        if decision is None:
            await _decide(host, move_id, committed=False)
        return decision is not None and decision.committed
    move = vm.move
    if move.committed or (commit and decision is None and not vm.unfinished and await _is_whole(host, vm, move)):
        await _arrive(host, vm, move)
        return True
    await _abandon(host, vm, move)
    return False


async def _is_whole(host: Host, vm: Vm, move: Move) -> bool:
    """A domain that is still receiving is paused for that reason. One that has arrived is paused because we asked."""
    if not move.is_live:
        return True
    if (domain := await host.domain(vm)) is None:
        return False
    state, reason = await host.libvirt.call(domain.state)
    is_receiving = reason in (libvirt.VIR_DOMAIN_PAUSED_MIGRATION, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP)
    return state == libvirt.VIR_DOMAIN_PAUSED and not is_receiving


async def is_awaited(host: Host, server_id: str, move: Move) -> bool:
    """Whether the source still has the move. Raises Unreachable."""
    asked = (move.source, move.source_agent[0])
    return await Agent(*move.source_agent, host.access).call(IsMoving(server_id, move.move_id, asked))


async def _arrive(host: Host, vm: Vm, move: Move) -> None:
    if not move.committed:
        vm = await host.vms.save(replace(vm, move=replace(move, committed=True)))
    if not (has_ring_disks := await take_ring_disks(host, vm, move)):
        await cut(host, vm)
    power, domain = await state_of(host, vm)
    if domain is not None:
        # A paused guest runs for a moment, too. Only that activates its disks; before, QEMU 7 crashes in another move.
        if power is PowerState.PAUSED:
            await host.libvirt.call(domain.resume)
        await ports.announce(host, vm)
        if move.power is PowerState.PAUSED:
            await host.libvirt.pause(domain)
    # A target that returns from the dead must not take the disks from a source that has restarted the server meanwhile.
    # Where the source cannot be asked, the controller hands them over.
    is_entitled = not move.committed or domain is not None
    with suppress(Unreachable):
        is_entitled = is_entitled or await is_awaited(host, vm.server_id, move)
    for disk_id, _, new_sr in move.copied:
        await finish(host, new_sr, disk_id)
    if is_entitled and has_ring_disks:
        await take_disks(host, vm, move)
    await _decide(host, move.move_id, committed=True)
    await _remove_sockets(host, move)
    await host.vms.save(replace(vm, move=None))


async def _abandon(host: Host, vm: Vm, move: Move) -> None:
    await _decide(host, move.move_id, committed=False)
    await cut(host, vm)
    await ports.unplug(host, vm)
    for disk_id, _, new_sr in move.copied:
        await discard(host, new_sr, disk_id, lambda disk: disk.unfinished and disk.user == vm.server_id)
    await _remove_sockets(host, move)
    await host.vms.remove(vm.server_id)


async def _remove_sockets(host: Host, move: Move) -> None:
    with suppress(FileNotFoundError):
        await trio.to_thread.run_sync(shutil.rmtree, sockets_folder(host, move))


HANDLERS: Final[Handlers] = {CheckTarget: check_target, PrepareTarget: prepare_target, EndMove: end_move}
