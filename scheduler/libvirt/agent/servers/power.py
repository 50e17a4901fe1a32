"""A VM's power: starting a domain from its record, and stopping, pausing and suspending it.

Domains are transient, so libvirt forgets one when it stops, and nothing but this file can start it.

Invariant: saved memory is resumed at most once. Its disks have moved on after that.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import cache, partial
from pathlib import Path
from typing import Final

import libvirt
import structlog
import trio

from scheduler.drivers.cpus import Cpu
from scheduler.drivers.hypervisor import (
    Gone,
    HypervisorError,
    NextHost,
    PowerAction,
    PowerState,
    Refused,
    TryAgain,
    Unreachable,
    WrongState,
)
from scheduler.libvirt.agent import tpm, xen, xen_xml
from scheduler.libvirt.agent.access import first_variables, keep_readable, variables_group
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain, is_stalled
from scheduler.libvirt.agent.cpu import CpuChoice, choose, model_features, setting_problem
from scheduler.libvirt.agent.domain_xml import Platform, firmware_probe_xml, relocated, with_mtus
from scheduler.libvirt.agent.files import sync
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports.adopted_xml import description
from scheduler.libvirt.agent.reports.report import memory_of, read_domains
from scheduler.libvirt.agent.ring import renew_connections, ring_slots
from scheduler.libvirt.agent.runs import is_shutting_down
from scheduler.libvirt.agent.servers import holding, ports, sealing
from scheduler.libvirt.agent.servers.guests import has_agent
from scheduler.libvirt.agent.storage.base import end_copies
from scheduler.libvirt.calls.servers import Power
from scheduler.libvirt.model import Vm
from scheduler.records.types import Firmware

ASK_AGAIN_S: Final = 5.0
"""A guest that is still booting misses the power button."""
_FROM: Final = {
    PowerAction.START: {PowerState.HALTED},
    PowerAction.SHUT_DOWN: {PowerState.RUNNING},
    PowerAction.CUT: set(PowerState),
    PowerAction.REBOOT: {PowerState.RUNNING},
    PowerAction.RESET: {PowerState.RUNNING, PowerState.PAUSED},
    PowerAction.PAUSE: {PowerState.RUNNING},
    PowerAction.UNPAUSE: {PowerState.PAUSED},
    PowerAction.SUSPEND: {PowerState.RUNNING},
    PowerAction.RESUME: {PowerState.SUSPENDED},
}
_CONTENT_WITH: Final = {
    PowerAction.START: PowerState.RUNNING,
    PowerAction.SHUT_DOWN: PowerState.HALTED,
    PowerAction.PAUSE: PowerState.PAUSED,
    PowerAction.UNPAUSE: PowerState.RUNNING,
    PowerAction.SUSPEND: PowerState.SUSPENDED,
    PowerAction.RESUME: PowerState.RUNNING,
}

log = structlog.get_logger("scheduler.agent")


async def state_of(host: Host, vm: Vm) -> tuple[PowerState, Domain | None]:
    """Return the VM's power state, and its domain if it has one. A guest that waits for a disk counts as running."""
    if (domain := await host.domain(vm)) is not None:
        with suppress(Gone):
            state, _ = await host.libvirt.call(domain.state)
            is_paused = state == libvirt.VIR_DOMAIN_PAUSED and not await host.libvirt.call(is_stalled, domain)
            return PowerState.PAUSED if is_paused else PowerState.RUNNING, domain
    return PowerState.SUSPENDED if await host.is_suspended(vm) else PowerState.HALTED, None


async def power(host: Host, call: Power, channel: Channel) -> None:
    action = call.action
    host.interrupt(call.server_id)
    async with host.locked_vm(call.server_id) as vm:
        state, domain = await state_of(host, vm)
        if state is PowerState.PAUSED and action in (PowerAction.UNPAUSE, PowerAction.RESET):
            for slot in ring_slots(vm):  # the server may have restarted elsewhere
                host.require_holder(await host.disk(slot.sr, slot.disk_id))
            for sr in sorted({slot.sr for slot in vm.slots}):
                await end_copies(host.storage(sr), vm.uuid)
            state, domain = await state_of(host, vm)
        if state is _CONTENT_WITH.get(action):
            return
        if action is PowerAction.START and not vm.import_state.may_start:
            raise WrongState(f"server {vm.name} is not fully imported; import its file again, or delete it")
        if state not in _FROM[action]:
            raise WrongState(f"server {vm.name} is {state.value}: cannot {action.value} it")
        if action not in (PowerAction.SHUT_DOWN, PowerAction.REBOOT):
            async with AsyncExitStack() as turn:
                if action in (PowerAction.SUSPEND, PowerAction.RESUME):
                    with host.giving_way(vm.server_id):
                        await turn.enter_async_context(host.libvirt.workers.saves)
                with trio.CancelScope(shield=True):
                    await _switch(host, vm, call, state, domain)
            return
    # Without the lock, so that its power can be cut meanwhile.
    await _ask_guest(host, vm, domain, action, call.wait_s)


async def _switch(host: Host, vm: Vm, call: Power, state: PowerState, domain: Domain) -> None:
    action = call.action
    if action is PowerAction.START:
        await _start(host, vm, call.common_cpu)
    elif action is PowerAction.RESUME:
        await _resume(host, vm, call.common_cpu)
    elif action is PowerAction.CUT:
        await cut(host, vm)
    elif action is PowerAction.SUSPEND:
        await _suspend(host, vm, domain)
    elif action is PowerAction.PAUSE:
        await host.libvirt.pause(domain)
    elif action is PowerAction.RESET and (await host.machine()).is_xen:  # libxl has no reset
        xml = await xml_of(host, vm)
        await cut(host, vm)
        await xen.start(host, xml)
    else:
        if action is PowerAction.RESET:
            await host.libvirt.call(domain.reset)
        if state is PowerState.PAUSED:
            await host.libvirt.call(domain.resume)


async def cut(host: Host, vm: Vm, *, is_failure: bool = False) -> None:
    """Stop it at once, from any state. After a failure, the controller starts it again if this host stays its home."""
    if (domain := await host.domain(vm)) is not None:
        if is_failure:
            host.runs.note_interrupted(vm.uuid)
        with suppress(Gone, WrongState):  # it has just stopped by itself
            await host.libvirt.call(domain.destroy)
        if (await host.machine()).is_xen:
            with suppress(Gone):
                await host.libvirt.call(xen.forget_stopped, host.libvirt.connection, domain)
        if await host.domain(vm) is not None:
            raise TryAgain(f"the process of server {vm.name} on host {host.name} has not ended yet")
    if await host.is_suspended(vm):
        await trio.to_thread.run_sync(_remove, host.vms.files(vm.server_id).memory)


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)
    sync(path.parent)


def _rename(old: Path, new: Path) -> None:
    old.replace(new)
    sync(new.parent)


async def require_bridges(host: Host, vm: Vm) -> None:
    """Raise NextHost unless this host has the bridge of each of the VM's NICs."""
    for nic in vm.nics:
        if nic.bridge not in await host.bridges():
            raise NextHost(f"host {host.name} does not have the network {nic.bridge}")


async def require_room(host: Host, vm: Vm) -> None:
    """Raise NextHost unless the VM can run here now."""
    if not host.identity.enabled:
        raise NextHost(f"host {host.name} is disabled")
    if is_shutting_down():
        raise NextHost(f"host {host.name} is shutting down; if it is not, run `systemctl start libvirt-guests` there")
    await require_bridges(host, vm)
    _, free = await memory_of(host, await host.libvirt.call(read_domains, host.libvirt.connection))
    if (needed := vm.memory_bytes + await host.overhead_bytes()) > free:
        raise NextHost(f"host {host.name} has {free >> 20} MiB of memory free; {vm.name} needs {needed >> 20} MiB")


async def _cpu_for(host: Host, vm: Vm, common: Cpu | None) -> CpuChoice:
    """Choose the guest's CPU. Raises NextHost if the host's setting names no model."""
    machine, mode, setting = await host.machine(), vm.hardware.cpu_mode, host.settings.cpu_model
    if not (mode or vm.adopted) and (problem := setting_problem(setting, machine.cpu_offer)):
        raise NextHost(f"on host {host.name}, {problem}")
    of_model = cache(partial(model_features, host.libvirt.connection))
    common = None if vm.adopted else common  # it keeps its own CPU
    wanted = (mode, setting, machine.hypervisor, machine.cpu_offer, common)
    choice: CpuChoice = await host.libvirt.call(choose, *wanted, of_model)
    return choice


async def _platform(host: Host, vm: Vm, common: Cpu | None) -> Platform:
    machine, settings, files = await host.machine(), host.settings, host.vms.files(vm.server_id)
    qemu_ids = None if host.group is None else machine.qemu_ids
    return Platform(
        machine.hypervisor,
        await _cpu_for(host, vm, common),
        files,
        settings.user_mode_outbound,
        qemu_ids,
        machine_types=machine.machine_types,
    )


async def xml_of(host: Host, vm: Vm, common: Cpu | None = None) -> str:
    """The domain that a start would make now."""
    if (machine := await host.machine()).is_xen:
        return xen_xml.domain_xml(vm, machine.has_hvm, host.vms.files(vm.server_id), await holding.media(host, vm))
    return description(
        await ports.with_possible_queues(host, vm), await _platform(host, vm, common), await holding.media(host, vm)
    )


async def prepare_files(host: Host, vm: Vm, *, is_boot: bool = False) -> None:
    """Make the console log and the UEFI variables ready for a domain. Call it before describing that."""
    is_sealed, files = await sealing.seal(host, vm), host.vms.files(vm.server_id)
    if not (is_sealed or is_boot):
        return
    log_mode = 0o600 if is_sealed else 0o640  # any user may enter the folder in memory
    await trio.to_thread.run_sync(keep_readable, files.console_log, log_mode)
    if vm.firmware is Firmware.BIOS:
        return
    variables = files.rescue_variables if vm.rescue else files.variables
    # libvirt would make the file for QEMU alone, without the current certificates, and on the drive.
    must_be_readable = host.group is not None and (await host.machine()).qemu_ids is not None
    is_ours_to_make = is_sealed or must_be_readable or vm.firmware is Firmware.SECURE_BOOT
    if is_ours_to_make and not await trio.to_thread.run_sync(variables.exist):
        probe = firmware_probe_xml(vm, await _platform(host, vm, None), str(uuid.uuid4()))
        first = await host.libvirt.call(first_variables, host.libvirt.connection, probe)
        await trio.to_thread.run_sync(variables.write, first)
    if is_sealed:
        group = variables_group(host.group, (await host.machine()).qemu_ids, os.geteuid())
        await trio.to_thread.run_sync(variables.open, group)


async def _start(host: Host, vm: Vm, common: Cpu | None) -> None:
    await require_room(host, vm)
    host.guests.pop(vm.server_id, None)  # no report may show the CPU of an earlier run
    if (await host.machine()).is_xen:
        await xen.start(host, await xml_of(host, vm))
        return
    await prepare_files(host, vm, is_boot=True)
    xml = await xml_of(host, vm, common)
    xml = with_mtus(xml, await ports.plug_domain(host, vm, xml))
    async with tpm.attached(host, vm, xml) as xml:
        try:
            await host.libvirt.call(host.libvirt.connection.createXML, xml, 0)
        except Refused as error:
            reason = _nbd_failure(error)
            if reason is None or not ring_slots(vm):
                raise
            # The ring answered a moment ago.
            raise TryAgain(f"host {host.name} cannot open a disk on the ring: {reason}") from error
    await ports.announce(host, vm)


def _nbd_failure(error: Refused) -> str | None:
    """Return why QEMU could not open an NBD disk, or None if it failed otherwise. It says so only in words.

    The reason follows QEMU's option, which is cut off because it has the export's secret name.
    """
    if '"driver":"nbd"' not in str(error):
        return None
    return str(error).rpartition("}: ")[2]


async def _suspend(host: Host, vm: Vm, domain: Domain) -> None:
    """Save a guest's memory to its file, and stop its domain.

    libvirt marks the file as whole only at the end, and syncs it before it stops the domain.
    """
    memory = host.vms.files(vm.server_id).memory
    if (await host.machine()).is_xen:
        await host.libvirt.call(xen.save, domain, memory)
        return
    await renew_connections(host, vm)
    await trio.Path(memory).touch(0o660)
    try:
        await host.libvirt.call(domain.save, str(memory))
    except Unreachable:
        raise
    except HypervisorError:
        await trio.to_thread.run_sync(_remove, memory)
        raise
    await trio.to_thread.run_sync(sync, memory.parent)


async def drop_stale_memory(host: Host) -> None:
    """Drop the saved memory of guests that still run, after each start of libvirt or the agent.

    A libvirt that dies just after saving a guest lets that guest run on.
    """
    checked = None
    while True:
        change = host.next_change
        with suppress(HypervisorError, OSError):
            if (connection := host.libvirt.connection) is not checked:
                for vm in [each for each in host.vms if each.move is None and await host.is_suspended(each)]:
                    await _drop_if_running(host, vm)
                checked = connection
        await change.wait()


async def _drop_if_running(host: Host, vm: Vm) -> None:
    async with host.locks[vm.server_id]:
        state, domain = await state_of(host, vm)
        if domain is not None and state is PowerState.RUNNING:  # one that is being saved is paused
            await trio.to_thread.run_sync(_remove, host.vms.files(vm.server_id).memory)


async def _resume(host: Host, vm: Vm, common: Cpu | None) -> None:
    await require_room(host, vm)
    files, connection = host.vms.files(vm.server_id), host.libvirt.connection
    if (await host.machine()).is_xen:
        await trio.to_thread.run_sync(xen.relocate_saved, vm, files, await holding.media(host, vm))
        await _restore(host, files.memory, None, 0)
        return
    try:
        saved = await host.libvirt.call(connection.saveImageGetXMLDesc, str(files.memory), 0)
    except Refused as error:
        if error.code != str(libvirt.VIR_ERR_OPERATION_FAILED):
            raise
        log.warning("saved memory is incomplete, so the server boots", server=vm.name, reason=str(error))
        await cut(host, vm)
        await _start(host, vm, common)
        return
    await prepare_files(host, vm)
    xml = relocated(saved, vm, files, await holding.media(host, vm))
    await ports.plug_domain(host, vm, xml)
    async with tpm.attached(host, vm, xml) as xml:
        await _restore(host, files.memory, xml, libvirt.VIR_DOMAIN_SAVE_RUNNING)
    await ports.announce(host, vm)


async def _restore(host: Host, memory: Path, xml: str | None, flags: int) -> None:
    used = memory.with_suffix(".used")
    await trio.to_thread.run_sync(_rename, memory, used)
    try:
        await host.libvirt.call(host.libvirt.connection.restoreFlags, str(used), xml, flags)
    except HypervisorError as error:
        if not isinstance(error, Unreachable):  # then the guest has not run
            await trio.to_thread.run_sync(_rename, used, memory)
        raise
    await trio.to_thread.run_sync(_remove, used)


async def _ask_guest(host: Host, vm: Vm, domain: Domain, action: PowerAction, wait_s: float) -> None:
    reboots = host.libvirt.reboots[vm.uuid]

    async def has_obeyed() -> bool:
        if action is PowerAction.REBOOT and (await host.machine()).is_xen:
            return (now := await host.domain(vm)) is not None and now.ID() not in (domain.ID(), -1)
        if action is PowerAction.REBOOT:
            return host.libvirt.reboots[vm.uuid] > reboots
        return (now := await host.domain(vm)) is None or now.ID() != domain.ID()

    with trio.move_on_after(wait_s):
        while not await has_obeyed():
            with suppress(Gone, WrongState):
                await _signal_guest(host, domain, action)
            with trio.move_on_after(ASK_AGAIN_S):
                await until(host, has_obeyed)
        return
    raise TryAgain(f"server {vm.name} did not {action.value} within {wait_s:.0f} s; its guest ignores the power button")


async def _signal_guest(host: Host, domain: Domain, action: PowerAction) -> None:
    """Ask a guest to shut down or reboot, through its guest agent.

    If that has stalled, or too many others are asked that way, through the power button.
    """
    daemon, request, button = host.libvirt, domain.shutdownFlags, libvirt.VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN
    if action is PowerAction.REBOOT:
        request, button = domain.reboot, libvirt.VIR_DOMAIN_REBOOT_ACPI_POWER_BTN
    if not await daemon.call(has_agent, domain):
        await daemon.call(request, 0)
    elif daemon.workers.shutdowns.available_tokens and domain.UUIDString() not in daemon.workers.stalled:
        async with daemon.workers.shutdowns:
            await daemon.call(request, 0)
    else:
        await daemon.call(request, button)


async def until(host: Host, condition: Callable[[], Awaitable[bool]]) -> None:
    """Wait for something that one of libvirt's events announces."""
    while True:
        change = host.next_change
        if await condition():
            return
        await change.wait()


HANDLERS: Final[Handlers] = {Power: power}
