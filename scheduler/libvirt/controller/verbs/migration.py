"""Moving servers between libvirt hosts. The driver says which disks are copied; the agents do the rest."""

from __future__ import annotations

import math
import uuid
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import (
    HypervisorError,
    Migration,
    MigrationTicket,
    NextHost,
    NextSr,
    PowerState,
    Progress,
    TryAgain,
    WrongState,
)
from scheduler.libvirt.calls.moves import MoveVm
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.fabric import HostFabric
from scheduler.libvirt.controller.verbs.hardware import require_fit
from scheduler.libvirt.model import Move, Vm
from scheduler.libvirt.view import POOL_UUID, Placed, View, is_on_ring

CANCEL_S_MAX: Final = 30.0
"""How long a cancelled move is waited for, so that whoever looks next sees where the server has stayed."""
POLL_S: Final = 0.25


def disks_to_copy(view: View, vm: Vm, target: str, wanted: Mapping[str, str]) -> tuple[tuple[str, str, str], ...]:
    """Return the id, old SR and new SR of each disk that a move must copy, as `Move.copied` has them.

    Own disks that are not named, and that the target does not reach, follow the first disk.

    Raises NextSr.
    """
    lies = {slot.disk_id: slot.sr for slot in vm.media}
    disks = (disk for disk in view.disks_of(vm.server_id) if view.disks.get(disk.disk_id) is disk)
    own = {disk.snapshot_of or disk.disk_id: disk.sr for disk in disks if disk.server_id == vm.server_id}
    first = next((wanted.get(slot.disk_id, slot.sr) for slot in vm.slots if slot.disk_id in own), "")
    copied = []
    for disk_id, old in sorted({**own, **lies}.items()):
        is_stranded = disk_id in own and target not in view.reach.get(old, ())
        new = wanted.get(disk_id) or (first if is_stranded and first else old)
        if target not in view.reach.get(new, ()):
            name = view.srs[new].facts.name if new in view.srs else new
            raise NextSr(f"host {view.hosts[target].report.host.name} does not reach storage {name}")
        if new != old:
            copied.append((disk_id, old, new))
    return tuple(copied)


class Migrations:
    def __init__(self, hosts: Hosts, fabric: HostFabric) -> None:
        self._hosts = hosts
        self._fabric = fabric

    async def prepare_receive(self, host: str) -> MigrationTicket:
        """See `Hypervisor.prepare_receive`. The agents share the cluster key, so the ticket holds nothing."""
        await self._require_target(host)
        return MigrationTicket(POOL_UUID, host, {})

    async def _require_target(self, host: str) -> None:
        if host not in self._hosts.view.hosts and host not in (await self._hosts.refresh_all()).hosts:
            raise NextHost("a server on a libvirt host moves only to another one; back it up and restore it instead")
        await self._hosts.require_live(host)

    async def migrate(self, server_id: str, migration: Migration, progress: Progress) -> tuple[str, ...]:
        await self._move(await self._hosts.vm(server_id), migration, progress)
        progress(1.0)
        return ()

    async def rehome(self, placed: Placed, target: str) -> None:
        """Prepare for a start on another host. Nothing is copied, so that host has to reach the disks. Raises NextHost."""
        try:
            await self._move(placed, Migration(target), lambda done: None)
        except NextSr as error:
            raise NextHost(str(error)) from error

    async def _move(self, placed: Placed, migration: Migration, progress: Progress) -> None:
        hosts, vm, target = self._hosts, placed.vm, migration.host
        if hosts.view.is_lost(placed.host) and is_on_ring(hosts.view, vm.server_id):  # its failover waits for this
            raise WrongState(f"host {hosts.agent(placed.host).name} has failed")
        if vm.move is not None:
            raise TryAgain(f"server {vm.name} is being moved")
        await self._require_target(target)
        copied = disks_to_copy(hosts.view, vm, target, migration.disks)
        if placed.host == target:
            if copied:
                raise NextHost(f"the disks of server {vm.name} move to other storage only together with the server")
            return
        # Xen's agent says itself why it takes no guest's memory.
        is_qemu = hosts.view.hosts[target].report.host.hypervisor != "xen"
        require_fit(hosts.view, vm, target, has_memory=is_qemu and placed.report.power is not PowerState.HALTED)
        await self._fabric.confirm_for(vm, target)
        here, there = hosts.agent(placed.host), hosts.agent(target)
        agents, stores = ((here.name, here.address), (there.name, there.address)), tuple(migration.copies.items())
        move = Move(str(uuid.uuid4()), placed.host, target, *agents, copied, stores=stores)
        try:
            with hosts.link(placed.host).until_lost():
                await here.call(MoveVm(vm.server_id, move), progress)
        except trio.Cancelled:
            with trio.move_on_after(CANCEL_S_MAX, shield=True), suppress(HypervisorError):
                async for _ in polls(math.inf, POLL_S):
                    if not self._is_open(await self._refresh(move), move):
                        break
            raise
        except HypervisorError:
            await self._refresh(move)
            raise
        await self._refresh(move)

    async def _refresh(self, move: Move) -> View:
        return await self._hosts.refresh([move.source, move.target])

    @staticmethod
    def _is_open(view: View, move: Move) -> bool:
        records = (*view.records_on(move.source), *view.records_on(move.target))
        return any(each.vm.move is not None and each.vm.move.move_id == move.move_id for each in records)
