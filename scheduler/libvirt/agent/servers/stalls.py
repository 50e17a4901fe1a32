"""Guests that wait for a disk: this host pauses them, says why, and resumes them.

Problem: QEMU pauses a guest whose storage is full, or whose disk service restarts, and nothing would resume it. A guest
whose disks on the ring have no majority must be paused too: see `scheduler.libvirt.pausing`.

Idea: each guest in trouble gets a task. It resumes the guest whenever its disks answer, and more slowly if that does not
help. QEMU repeats the failed requests, which is the one test for room that fits every storage and every quota. libvirt keeps
the reason for a pause, so the agent stores nothing, and may restart meanwhile. A pause stops the guest's clock, so
that is set afterwards: see clocks.py.

Invariants:
- Only a stall is ended, never a user's pause. Whoever else needs the guest paused checks the reason: see `Libvirt.pause`.
- A guest is resumed only while this host holds all its disks.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import libvirt
import structlog
import trio

from ringstead_common.waiting import Backoff
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.libvirt.agent.connection import Domain, is_stalled
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import ring_of, ring_slots
from scheduler.libvirt.agent.servers.clocks import advance_clock
from scheduler.libvirt.agent.servers.takeover import cut_dispossessed
from scheduler.libvirt.calls.ring import RING_SR, CheckRingDisks, FailRequests
from scheduler.libvirt.model import Vm, device_name
from scheduler.libvirt.pausing import DiskAccess, GuestAction, decide, worst
from scheduler.libvirt.wire import first_error

WATCH_S: Final = 5.0
"""In case libvirt's event is lost."""
POLL_S: Final = 0.25
"""While the disks do not answer."""
ANSWER_S_MAX: Final = 5.0
"""The timeout for the disk service, which waits 3 s for a host that has just fallen silent."""
DELAY_S_FIRST: Final = 0.01
DELAY_S_MAX: Final = 5.0
CALM_S: Final = 2.0
"""A guest that has run for so long has recovered."""
UNSEEN_S_MAX: Final = 60.0
"""For how long a guest may have been paused before a running agent noticed it."""
_NO_ROOM: Final = "storage {} is full; the guest resumes when there is room"
_STALLS: Final = {
    DiskAccess.NO_MAJORITY: Stall(
        StallReason.NO_MAJORITY, "its host reaches too few copies of a disk; the guest resumes when two of them answer"
    ),
    DiskAccess.NO_SERVICE: Stall(
        StallReason.NO_DISK_SERVICE,
        "its host's disk service does not answer; the guest resumes when that is back, unless it fails over first",
    ),
    DiskAccess.FULL: Stall(StallReason.STORAGE_FULL, _NO_ROOM.format("ring")),
    DiskAccess.NO_ORIGIN: Stall(
        StallReason.NO_ORIGIN,
        "its disk needs a block that is still in the backup; the guest resumes when its host can read that",
    ),
}
_DISK_ERROR: Final = Stall(StallReason.DISK_ERROR, "a request to a disk has failed; its host keeps repeating it")

log = structlog.get_logger("scheduler.agent")


async def watch_stalls(host: Host) -> None:
    """Follow each guest that is in trouble until it has recovered, and then set its clock. Runs until cancelled."""

    async def follow(server_id: str, unseen_s: float) -> None:
        since_s = trio.current_time() - unseen_s
        resumed = None
        with suppress(HypervisorError, OSError):  # libvirt is away, or the guest has stopped
            resumed = await _follow(host, server_id)
        if host.stalls.pop(server_id) is not None:
            host.changed()
        if resumed is not None:
            await advance_clock(host, resumed, trio.current_time() - since_s)

    unseen_s = math.inf
    async with trio.open_nursery() as nursery:
        while True:
            change = host.next_change
            with suppress(HypervisorError):
                for server_id in await _in_trouble(host) - host.stalls.keys():
                    host.stalls[server_id] = None
                    nursery.start_soon(follow, server_id, unseen_s)
                unseen_s = UNSEEN_S_MAX
            with trio.move_on_after(WATCH_S):
                await change.wait()


async def _in_trouble(host: Host) -> set[str]:
    if not (vms := [vm for vm in host.vms if not vm.is_arriving_at(host.uuid)]):
        return set()
    active, stalled = await host.libvirt.call(_domains, host.libvirt.connection)
    vms = [vm for vm in vms if vm.uuid in active]
    access = await access_of(host, vms, fresh=False)
    return {vm.server_id for vm in vms if vm.uuid in stalled or access[vm.server_id] is not DiskAccess.HELD}


def _domains(connection: Any) -> tuple[set[str], set[str]]:
    """The uuids of the domains that have a process, and of the stalled ones. Blocks."""
    stalled = set()
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_PAUSED):
        with suppress(libvirt.libvirtError):  # it has just stopped
            if is_stalled(domain):
                stalled.add(domain.UUIDString())
    return {each.UUIDString() for each in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)}, stalled


async def access_of(host: Host, vms: Sequence[Vm], *, fresh: bool) -> dict[str, DiskAccess]:
    """Return, by server id, whether each VM can use its disks on the ring.

    These may answer while the ring's report hangs.
    """
    disks = tuple((slot.disk_id, vm.server_id) for vm in vms for slot in ring_slots(vm))
    found = dict.fromkeys(disks, DiskAccess.NO_SERVICE)
    if disks and (ring := ring_of(host)) is not None:
        with suppress(HypervisorError), trio.move_on_after(ANSWER_S_MAX):
            answers = await ring.call(CheckRingDisks(disks, fresh))
            found = dict(zip(disks, answers, strict=True))
    return {vm.server_id: worst([found[slot.disk_id, vm.server_id] for slot in ring_slots(vm)]) for vm in vms}


async def _follow(host: Host, server_id: str) -> Domain | None:
    """Run until the guest has recovered or stopped. Return its domain if it was paused, and runs again."""
    was_stalled = False
    backoff = Backoff(DELAY_S_FIRST, DELAY_S_MAX)
    last = DiskAccess.HELD
    since_s = 0.0
    while (domain := await host.domain(vm := host.vms.get(server_id))) is not None:
        access = (await access_of(host, [vm], fresh=False))[server_id]
        if access in (DiskAccess.HELD, DiskAccess.TAKEN):
            access = (await access_of(host, [vm], fresh=True))[server_id]
        if access is DiskAccess.TAKEN and vm.move is not None:  # the move decides
            access = DiskAccess.NO_MAJORITY
        if access is not last:
            last, since_s = access, trio.current_time()
        stalled = await host.libvirt.call(is_stalled, domain)
        was_stalled = was_stalled or stalled
        if stalled and access in _STALLS:
            _show(host, vm, _STALLS[access])
        action = decide(access, trio.current_time() - since_s, is_stalled=stalled)
        if action is GuestAction.RESUME:
            delay_s = backoff.next_s()
            if delay_s > POLL_S:  # the first attempts only make QEMU connect again
                _show(host, vm, await _cause(host, vm, domain))
            await _resume(host, vm, domain)
            await trio.sleep(delay_s)
        elif access is DiskAccess.HELD:
            if await _stays_calm(host, domain):
                return domain if was_stalled else None
        else:
            if action is GuestAction.DESTROY:
                await cut_dispossessed(host, vm)
            elif action is GuestAction.PAUSE:
                await _pause(host, vm, domain, _STALLS[access])
            await trio.sleep(POLL_S)
    return None


def _show(host: Host, vm: Vm, stall: Stall) -> None:
    if host.stalls[vm.server_id] != stall:
        log.warning("a guest is paused", server=vm.name, reason=stall.text)
        host.stalls[vm.server_id] = stall
        host.changed()


async def _cause(host: Host, vm: Vm, domain: Domain) -> Stall:
    """The cause of a pause that QEMU has made."""
    errors = await host.libvirt.call(domain.diskErrors)
    full = {device for device, error in errors.items() if error == libvirt.VIR_DOMAIN_DISK_ERROR_NO_SPACE}
    if not full:
        return _DISK_ERROR
    slots = [slot for slot in vm.slots if device_name(slot.position) in full] or vm.slots  # if it was adopted
    names = sorted({host.storages[slot.sr].name for slot in slots if slot.sr in host.storages})
    return Stall(StallReason.STORAGE_FULL, _NO_ROOM.format(" or ".join(names)))


async def _pause(host: Host, vm: Vm, domain: Domain, stall: Stall) -> None:
    """Pause a running guest, and report that first: while the disk service is frozen, the call does not return.

    QEMU answers a pause only when no request waits, and a few unanswered calls block all others to libvirt.
    """

    async def fail_requests() -> None:
        while (ring := ring_of(host)) is not None:
            with suppress(HypervisorError):
                await ring.call(FailRequests(vm.server_id, 2 * POLL_S))
            await trio.sleep(POLL_S)

    if (await host.libvirt.call(domain.state))[0] == libvirt.VIR_DOMAIN_RUNNING:
        _show(host, vm, stall)
        with first_error():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fail_requests)
                await host.libvirt.stall(domain)
                nursery.cancel_scope.cancel()


async def _resume(host: Host, vm: Vm, domain: Domain) -> None:
    """Resume a stalled guest, unless another host has one of its disks outside the ring, or their storage does not say."""
    with suppress(HypervisorError, OSError):
        for slot in (each for each in vm.slots if each.sr != RING_SR and host.storage(each.sr).shared):
            host.require_holder(await host.disk(slot.sr, slot.disk_id))
        await host.libvirt.end_stall(domain)


async def _stays_calm(host: Host, domain: Domain) -> bool:
    with trio.move_on_after(CALM_S):
        while True:
            change = host.next_change
            if await host.libvirt.call(is_stalled, domain):
                return False
            await change.wait()
    return True
