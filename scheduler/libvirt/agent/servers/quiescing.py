"""Holding a guest still while its disks are captured: file systems frozen through its guest agent, processors paused.

Problem: a guest stays frozen until somebody thaws it, and this agent or libvirt can die in between.

Idea: a file in the VM's folder is written first and removed last. Whatever such a file names is undone in the background.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import libvirt
import structlog
import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, Unreachable, WrongState
from scheduler.libvirt.agent.connection import Domain, mark_stalled
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.guests import has_agent
from scheduler.libvirt.model import Vm

GUEST_S_MAX: Final = 30
"""How long a guest may take to write out what it has cached."""
RETRY_S: Final = 2.0

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True)
class Stillness:
    """What may have been done to the domain with that id. A restarted guest has a new id, so it is left alone."""

    domain_id: int
    frozen: bool
    paused: bool


def _note(host: Host, server_id: str) -> Path:
    return host.vms.files(server_id).folder / "quiesced.json"


@asynccontextmanager
async def quiesced(host: Host, vm: Vm, *, pause: bool = False, freeze: bool = True) -> AsyncIterator[bool]:
    """Freeze the guest's file systems during the block, and yield whether they are frozen.

    Without `freeze`, without a guest agent, or if that fails, they are not.

    With `pause`, the guest does not run meanwhile. The caller holds the server's lock.
    """
    domain = await host.domain(vm)
    if domain is None or (await host.libvirt.call(domain.state))[0] != libvirt.VIR_DOMAIN_RUNNING:
        if pause and domain is not None:
            await host.libvirt.pause(domain)  # or it may be resumed at any moment
        yield False
        return
    freeze = freeze and await host.libvirt.call(has_agent, domain)
    if not freeze and not pause:
        yield False
        return
    async with host.libvirt.workers.guest_agent(vm.uuid) if freeze else nullcontext():  # so the thaw never queues
        try:
            await trio.to_thread.run_sync(
                write_record, _note(host, vm.server_id), Stillness(domain.ID(), freeze, pause)
            )
            is_frozen = freeze and await _freeze(host, vm, domain)
            if pause:
                await host.libvirt.pause(domain)
            yield is_frozen
        finally:
            with trio.CancelScope(shield=True):
                await _try_release(host, vm)


async def _freeze(host: Host, vm: Vm, domain: Domain) -> bool:
    try:
        return bool(await host.libvirt.call_guest(domain, domain.fsFreeze, answer_s=GUEST_S_MAX))
    except Unreachable:
        raise
    except HypervisorError as error:
        log.warning("a guest's file systems were not frozen", server=vm.name, reason=str(error))
        return False


async def _try_release(host: Host, vm: Vm) -> None:
    try:
        await _release(host, vm)
    except (HypervisorError, OSError) as error:
        if vm.server_id not in host.unreleased:
            log.warning("a guest may still be frozen; this is tried again", server=vm.name, reason=str(error))
        host.unreleased.add(vm.server_id)
        host.changed()
    else:
        host.unreleased.discard(vm.server_id)


async def _release(host: Host, vm: Vm) -> None:
    path = _note(host, vm.server_id)
    if (note := await trio.to_thread.run_sync(read_record, path, Stillness)) is None:
        return
    domain = await host.domain(vm)
    if domain is not None and domain.ID() == note.domain_id:
        with suppress(Gone):
            if note.paused:
                with suppress(WrongState):  # it runs
                    if vm.server_id in host.stalls:  # it is resumed when it has its disks
                        await host.libvirt.call(mark_stalled, domain, True)
                    else:
                        await host.libvirt.call(domain.resume)
                await trio.to_thread.run_sync(write_record, path, Stillness(note.domain_id, note.frozen, False))
            if note.frozen and await host.libvirt.call(has_agent, domain):
                await _thaw(host, domain)
    await trio.Path(path).unlink()


async def _thaw(host: Host, domain: Domain) -> None:
    try:
        await host.libvirt.call_guest(domain, domain.fsThaw, answer_s=GUEST_S_MAX)
    except HypervisorError as error:
        if not _is_disabled(error):  # if it is, the guest has not let us freeze it either
            raise


def _is_disabled(error: HypervisorError) -> bool:
    """Return whether the guest has disabled the command in its agent. The agent says so only in words."""
    return "has been disabled" in str(error)


async def release_guests(host: Host) -> None:
    """Thaw and resume the guests that a crash or an error has left still. Runs until cancelled."""

    async def release(server_id: str) -> None:
        async with host.locks[server_id]:
            if (vm := host.vms.find(server_id)) is None:
                host.unreleased.discard(server_id)
            else:
                await _try_release(host, vm)

    host.unreleased |= {vm.server_id for vm in host.vms if _note(host, vm.server_id).exists()}
    while True:
        while not host.unreleased:
            await host.next_change.wait()
        async with trio.open_nursery() as nursery:
            for server_id in host.unreleased:
                nursery.start_soon(release, server_id)
        if host.unreleased:
            await trio.sleep(RETRY_S)
