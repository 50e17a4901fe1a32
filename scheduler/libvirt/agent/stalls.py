"""Resuming guests that QEMU has paused because a request to a disk on the ring failed.

Problem: requests fail while the disk service restarts, and QEMU connects again only when it has a further request. Unless it
may wait for the connection, that request fails too. So one resume is not always enough.

Idea: resume the guest whenever its disks answer, and more slowly if that does not help. QEMU repeats the failed requests.
libvirt keeps the reason for a pause, so the agent stores nothing, and may restart meanwhile.

Invariants:
- Only a pause for an I/O error is ended. Whoever else needs the guest paused checks the reason: see `Libvirt.pause`.
- A guest is resumed only while this host holds all its disks on the ring. If one is taken or deleted, its power is cut.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import libvirt
import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.connection import IO_ERROR
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import ring_of, ring_slots
from scheduler.libvirt.agent.takeover import cut_dispossessed
from scheduler.libvirt.model import Vm

LOOK_S: Final = 5.0
"""In case libvirt's event is lost."""
POLL_S: Final = 0.25
"""While the disks do not answer."""
DELAY_S_FIRST: Final = 0.01
DELAY_S_MAX: Final = 5.0
CALM_S: Final = 2.0
"""A guest that has run for so long has recovered."""

log = structlog.get_logger("scheduler.agent")


async def resume_stalled(host: Host) -> None:
    """Runs until cancelled."""
    tended: set[str] = set()

    async def tend(server_id: str) -> None:
        with suppress(HypervisorError, OSError):  # libvirt is away, or the guest has stopped
            await _tend(host, server_id)
        tended.discard(server_id)

    async with trio.open_nursery() as nursery:
        while True:
            change = host.next_change
            with suppress(HypervisorError):
                vms = [vm for vm in host.vms if ring_slots(vm) and not vm.is_arriving_at(host.uuid)]
                if vms and ring_of(host) is not None:
                    stalled = await host.libvirt.call(_stalled, host.libvirt.connection)
                    for server_id in {vm.server_id for vm in vms if vm.uuid in stalled} - tended:
                        tended.add(server_id)
                        nursery.start_soon(tend, server_id)
            with trio.move_on_after(LOOK_S):
                await change.wait()


def _stalled(connection: Any) -> set[str]:
    """The uuids of the domains that are paused for an I/O error. Blocks."""
    found = set()
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_PAUSED):
        with suppress(libvirt.libvirtError):  # it has just stopped
            if tuple(domain.state()) == IO_ERROR:
                found.add(domain.UUIDString())
    return found


async def _tend(host: Host, server_id: str) -> None:
    """Until the guest has recovered."""
    log.warning("a guest waits for a disk on the ring", server=host.vms.get(server_id).name)
    delay_s = DELAY_S_FIRST
    while (domain := await host.domain(vm := host.vms.get(server_id))) is not None:
        change = host.next_change
        if not await host.libvirt.has_io_error(domain):
            with trio.move_on_after(CALM_S) as calm:
                while not await host.libvirt.has_io_error(domain):
                    await change.wait()
                    change = host.next_change
            if calm.cancelled_caught:
                log.info("a guest has its disks again", server=vm.name)
                return
        elif not await _has_disks(host, vm):
            await trio.sleep(POLL_S)
        elif await host.libvirt.has_io_error(domain):
            await host.libvirt.call(domain.resume)
            await trio.sleep(delay_s)
            delay_s = min(DELAY_S_MAX, 2 * delay_s)


async def _has_disks(host: Host, vm: Vm) -> bool:
    """Whether all its disks on the ring answer, and this host holds them. They may answer while the ring's report hangs."""
    for slot in ring_slots(vm):
        try:
            disk = await host.storages[slot.sr].find(slot.disk_id)
        except HypervisorError:
            return False
        if disk is None or (disk.holder, disk.attached_to) != (host.uuid, vm.server_id):
            if vm.move is None:
                await cut_dispossessed(host, vm)
            return False
    return True
