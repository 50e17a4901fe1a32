"""Hosts in memory. Their witnesses, their rule for pausing, and their handlers of builds and takeovers are the real ones.

The ring is one table of records, each of which a host can use while it hears most of its copies. Each host has
one directory. The disk services have a network of their own, which can fail in one direction.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from types import SimpleNamespace

import trio

from scheduler.drivers.hypervisor import (
    Gone,
    HostFacts,
    HypervisorError,
    MigrationFailed,
    NextHost,
    NextSr,
    PowerAction,
    PowerState,
    Refused,
    SrFacts,
    TryAgain,
    Unreachable,
)
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState, Replication
from scheduler.drivers.stalls import Ending, Stall
from scheduler.libvirt import pausing
from scheduler.libvirt.agent.disks.volumes import find_earlier
from scheduler.libvirt.agent.reports.report import missing_storage
from scheduler.libvirt.agent.servers import building, stalls, takeover
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.calls import ring
from scheduler.libvirt.calls.disks import DeleteDisk, MakeDisk
from scheduler.libvirt.calls.host import AwaitChange, Describe, DescribeChanges, SetEnabled
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.calls.moves import EndMove, MoveVm
from scheduler.libvirt.calls.servers import Power
from scheduler.libvirt.calls.takeover import Probe, TakeOver
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.model import Disk, Move, Report, SrReport, Vm, VmReport, local_sr
from scheduler.libvirt.pausing import DiskAccess, GuestAction
from scheduler.libvirt.probe import PROBE_S
from scheduler.libvirt.report_changes import Reporter
from scheduler.libvirt.ring_disks import peers
from scheduler.libvirt.ring_disks.witness import Witness
from scheduler.libvirt.wire import CONNECT_S, NO_ANSWER, SILENCE_S, Call
from tests.sim.world import Violation, World

GIB = 1 << 30
SERVER_MIB = 1024
HANDLERS = {**building.HANDLERS, **takeover.HANDLERS}


@dataclass
class Guest:
    """One run of a server."""

    is_paused: bool = False
    access: DiskAccess = DiskAccess.HELD
    since_s: float = 0.0


class Records(dict[str, Vm]):
    """In place of the agent's `Vms`."""

    find = dict.get

    async def save(self, vm: Vm) -> Vm:
        self[vm.server_id] = vm
        return vm

    async def remove(self, server_id: str) -> None:
        self.pop(server_id, None)

    def files(self, server_id: str) -> SimpleNamespace:
        return SimpleNamespace(folder=SimpleNamespace(mkdir=lambda *_, **__: None), write_nvram=lambda _: None)


class ModelRing(RingStorage):
    """The agent's real client, with the table in place of the disk service."""

    def __init__(self, host: Host) -> None:
        self.config, self._host = ring.RingConfig(), host

    async def call(self, call: Call):
        host, disks = self._host, self._host.site.disks
        await host.step(call)
        if not host.has_service:
            raise NextSr(f"the disk service of host {host.name} does not answer")
        match call:
            case ring.ListSilentHosts():
                return host.witness.report(trio.current_time())
            case ring.ListRingDisks():
                return host.list_disks()
        disk = disks.get(call.seen.disk_id if isinstance(call, ring.ChangeRingDisk) else call.disk_id)
        if disk is None and (problem := host.list_disks().problem):
            raise NextSr(problem, ring.UNLISTED)
        if disk is not None and not host.copies_of(disk).has_majority:
            raise NextSr(f"too few copies of disk {disk.name} answer")
        match call:
            case ring.ChangeRingDisk() if disk != call.seen:
                raise TryAgain("the disk has changed")
            case ring.ChangeRingDisk():
                disks[disk.disk_id] = call.disk
                host.site.world.note(f"{host.name} takes {disk.name}, epoch {call.disk.epoch}")
            case ring.DeleteRingDisk():
                disks.pop(call.disk_id, None)
        return disk


class Host:
    """A machine, and as much of the agent's `Host` as the real handlers use. Machines of one `side` reach each other."""

    def __init__(self, site: Site, number: int, zone: int, server_count: int) -> None:
        self.site, self.name, self.zone = site, f"h{number}", (1, zone)
        self.uuid = f"00000000-0000-0000-0000-{number:012}"
        self.sr = local_sr(self.uuid)
        self.memory_bytes = (server_count * (SERVER_MIB + 80) + 300) << 20
        self.has_power = self.has_agent = self.has_service = True
        self.is_frozen = self.is_agent_hung = self.is_hidden = False
        """`is_hidden`: only the controller cannot reach it."""
        self.is_mounted = self.calls_out = self.takes_calls = True
        """The last two are about its disk service."""
        self.is_old = False
        """It reports and takes servers over as release 0.4 does."""
        self.access = None
        self.was_frozen = False
        """At its last tick. So its guests may run for a second after it thaws."""
        self.side, self.boot, self.run, self.digest = 0, 1, 1, ""
        self.witness, self.vms, self.locks = Witness(), Records(), Locks()
        self.reporter = Reporter(self.name)
        self.guests: dict[str, Guest] = {}
        self.endings: dict[str, Ending] = {}
        self.ring = ModelRing(self)
        self.storages = {RING_SR: self.ring}
        self.identity = SimpleNamespace(enabled=True)
        self.runs = self.watch = self
        self._heard: dict[str, tuple[int, float]] = {}
        self._work: list[trio.CancelScope] = []
        self._decisions: dict[str, bool] = {}

    # ---------------------------------------------------------------------------------------------------------- faults

    def stop_services(self, *, in_order: bool = False) -> None:
        """Guests stay."""
        self.stop_disk_service(in_order=in_order)
        self.has_agent = False
        self.reporter = Reporter(f"{self.name}-{self.site.world.next_number()}")
        for scope in self._work:
            scope.cancel()

    def stop_disk_service(self, *, in_order: bool = False) -> None:
        if in_order:
            for other in filter(self.hears, self.site.hosts):
                other.witness.stopped[self.uuid] = self.run
            self.witness.stop(trio.current_time())
        self.has_service = False

    def cut_ring_network(self) -> None:
        self.calls_out = self.takes_calls = False

    def kill(self, *, power_too: bool) -> None:
        """End all processes."""
        self.stop_services()
        self.endings |= dict.fromkeys(self.guests, Ending.FAILURE)
        self.guests.clear()
        self.has_power, self.boot = self.has_power and not power_too, self.boot + power_too

    def heal(self) -> None:
        """End all its faults."""
        if not self.has_service:
            stopped, self.witness, self._heard = self.witness.stopped, Witness(), {}
            self.witness.stopped, self.run = stopped, self.run + 1
        self.has_power = self.has_agent = self.has_service = True
        self.is_frozen = self.is_agent_hung = self.is_hidden = False
        self.is_mounted = self.calls_out = self.takes_calls = True
        self.side = 0

    async def step(self, call: Call) -> None:
        """Before the agent acts. A fault may strike here."""
        self.site.strike(self, call)
        await trio.lowlevel.checkpoint()
        while self.is_frozen or self.is_agent_hung:
            await trio.sleep(1.0)

    def reaches(self, other: Host) -> bool:
        return self.has_power and other.has_power and self.side == other.side

    def hears(self, other: Host) -> bool:
        """Whether its disk service gets answers from the other's."""
        is_linked = self is other or (self.calls_out and other.takes_calls)
        are_up = self.has_service and other.has_service and not (self.is_frozen or other.is_frozen)
        return self.reaches(other) and is_linked and are_up

    def hears_store(self, other: Host) -> bool:
        """Whether the other's object store, which holds the controller's lease, answers. It needs no disk service."""
        lacks_only_service = other.has_agent and not other.has_service and not other.is_frozen
        return self.hears(other) or (self.hears(self) and self.reaches(other) and lacks_only_service)

    # ------------------------------------------------------------------------------------------------------ background

    def tick(self, now_s: float) -> None:
        """What its services do each second. A frozen one finds its heartbeats timed out when it wakes."""
        self.was_frozen = self.is_frozen
        if self.has_service:
            self._listen(now_s)
        if self.is_frozen or self.is_agent_hung or not self.has_agent:
            return
        for vm in [vm for vm in self.vms.values() if vm.move and not self.locks[vm.server_id].locked()]:
            with suppress(HypervisorError):
                self._recover(vm)
        for key, guest in list(self.guests.items()):
            if (access := self.access_to(key)) is not guest.access:
                guest.access, guest.since_s = access, now_s
            action = pausing.decide(access, now_s - guest.since_s - peers.SILENCE_S, is_stalled=guest.is_paused)
            if action is GuestAction.DESTROY:
                self.end_guest(key, Ending.FAILURE)
            elif action is not GuestAction.NONE:
                guest.is_paused = action is GuestAction.PAUSE

    def _listen(self, now_s: float) -> None:
        config = self.ring.config
        followed = {store.host for store in (*config.watched, *config.stores)}
        for other in (each for each in self.site.hosts if each.uuid in followed and self.hears(each)):
            self._heard[other.uuid] = other.run, now_s
        heard = {key: run for key, (run, at_s) in self._heard.items() if now_s - at_s < peers.SILENCE_S}
        self.witness.update(config, heard, now_s)

    def access_to(self, server_id: str) -> DiskAccess:
        def access(disk: Disk | None) -> DiskAccess:
            if not self.has_service:
                return DiskAccess.NO_SERVICE
            if disk and not self.copies_of(disk).has_majority:
                return DiskAccess.NO_MAJORITY
            return DiskAccess.HELD if disk and disk.holder == self.uuid else DiskAccess.TAKEN

        return pausing.worst([access(self.site.disks.get(slot.disk_id)) for slot in self.vms[server_id].media])

    def end_guest(self, server_id: str, ending: Ending) -> None:
        if self.guests.pop(server_id, None):
            self.endings[server_id] = ending
            self.site.world.note(f"{self.name} ends {self.vms[server_id].name}")

    # --------------------------------------------------------------------------------------------------------- reports

    def _answering(self) -> set[str]:
        return {each.sr for each in self.site.hosts if self.hears(each) and each.is_mounted}

    def copies_of(self, disk: Disk) -> Replication:
        heard = self._answering()
        states = (CopyFacts(sr, CopyState.CURRENT if sr in heard else CopyState.AWAY) for sr in disk.copies)
        return Replication(disk.uuid, tuple(states))

    def list_disks(self) -> ring.RingDisks:
        problem = ring.listing_problem(self.ring.config.stores, self._answering())
        disks = (replace(disk, replication=self.copies_of(disk)) for disk in self.site.disks.values())
        listed = tuple(disk for disk in disks if disk.replication.answering)
        return ring.RingDisks(listed, "", problem, self.witness.hears_most and not self.is_old)

    def _state(self) -> object:
        guests = {key: self._stall(guest) for key, guest in self.guests.items()}
        ring_state = [*self.site.disks.values()], self._answering(), self.witness.hears_most
        return [*self.vms.values()], guests, ring_state, self.is_mounted, self.has_service

    @staticmethod
    def _stall(guest: Guest) -> Stall | None:
        return stalls._STALLS.get(guest.access) if guest.is_paused else None

    async def _describe(self) -> Report:
        directory = SrFacts(self.sr, self.name, "dir", False, 500 * GIB, 0, 0, frozenset(), thin=True)
        srs = [SrReport(directory, problem="" if self.is_mounted else "it is not mounted")]
        srs += [await self.ring.report()] if self.digest else []
        free_bytes = self.memory_bytes - sum(self.vms[key].memory_bytes for key in self.guests)
        facts = HostFacts(
            self.uuid, self.name, self.name, self.memory_bytes, free_bytes, 0, 16, enabled=True, live=True
        )
        facts = replace(facts, zone=self.zone, booted_s=float(self.boot), hypervisor="kvm")
        vms = tuple(
            VmReport(vm, PowerState.RUNNING, stall=self._stall(self.guests[key]))
            if key in self.guests
            else VmReport(
                vm,
                PowerState.HALTED,
                stall=missing_storage(vm, self.uuid, srs),
                ending=self.endings.get(key, Ending.UNKNOWN),
            )
            for key, vm in self.vms.items()
        )
        self._described, generation = self._state(), str(self.site.world.next_number())
        return Report(
            facts,
            str(self.boot),
            generation,
            "",
            ("br0",),
            tuple(srs),
            vms,
            ring_address=self.name,
            ring_config=self.digest,
            knows_checksums=True,
            knows_changes=not self.is_old,
        )

    # ----------------------------------------------------------------------------------------------------------- calls

    def _answers(self, caller: Host) -> bool:
        return caller.reaches(self) and self.has_agent and not (self.is_frozen or self.is_agent_hung or self.is_hidden)

    async def call(self, caller: Host, call: Call):
        """With the wire's timeouts. The agent finishes a change also if its caller has gone."""
        outcome, done, patience_s = [], trio.Event(), CONNECT_S
        if self._answers(caller):
            patience_s = call.silence_s or SILENCE_S
            if isinstance(call, AwaitChange):
                while self._answers(caller):
                    if self._state() != self._described:
                        return True
                    await trio.sleep(1.0)
            elif not call.changes:
                return await self._serve(call)
            else:
                self.site.world.nursery.start_soon(self._work_on, call, outcome, done)
                while self._answers(caller) and not done.is_set():
                    with trio.move_on_after(1.0):
                        await done.wait()
        if not outcome or not self._answers(caller):
            await trio.sleep(0.01 if caller.reaches(self) and not self.has_agent else patience_s)
            raise Unreachable(f"host {self.name} does not answer", NO_ANSWER)
        if isinstance(outcome[0], HypervisorError):
            raise outcome[0]
        return outcome[0]

    async def _work_on(self, call: Call, outcome: list[object], done: trio.Event) -> None:
        with trio.CancelScope(deadline=math.inf if self.has_agent else 0.0) as scope:
            self._work.append(scope)
            try:
                await self.step(call)
                outcome.append(await self._serve(call))
            except HypervisorError as error:
                self.site.world.note(f"{self.name} refuses {type(call).__name__}: {error}")
                outcome.append(error)
        self._work.remove(scope)
        done.set()

    async def _serve(self, call: Call):
        match call:
            case Describe():
                return await self._describe()
            case DescribeChanges() if self.is_old:
                raise Refused(
                    f"host {self.name} runs an earlier version of Ringstead, which lacks DescribeChanges; upgrade it"
                )
            case DescribeChanges():
                report = await self._describe()
                return self.reporter.answer(call, report)
            case ReadMarks() | WriteMarks() | SetEnabled():
                return ()
            case ring.ListSilentHosts():
                return await self.ring.call(call)
            case ring.ReadRingConfig():
                return self.ring.config
            case ring.ConfigureRing():
                self.ring.config, self.digest = call.config, call.config.digest
            case Probe():
                is_there = self.reaches(self.site.host(call.address.rpartition("/")[2]))
                await trio.sleep(0 if is_there else PROBE_S)
                return is_there
            case MakeDisk():
                return await find_earlier(self.ring, call) or self.site.disks.setdefault(call.disk.disk_id, call.disk)
            case TakeOver() if self.is_old:
                return await takeover.take_over(self, replace(call, stalled_on=None), None)
            case DeleteDisk():
                await self.ring.delete(call.disk_id)
            case Power():
                await self._switch(call)
            case MoveVm():
                await self._move(call)
            case EndMove():
                return self._decide(call.server_id, call.move_id, commit=call.commit)
            case _:
                return await HANDLERS[type(call)](self, call, None)
        return None

    async def _switch(self, call: Power) -> None:
        async with self.locks[call.server_id]:
            vm = self._at_rest(call.server_id)
            if call.action is not PowerAction.START:
                self.end_guest(vm.server_id, Ending.ORDERLY)
            elif vm.server_id not in self.guests:
                await trio.sleep(self.site.random.uniform(0.2, 2.0))
                for slot in vm.media:
                    if (await self.disk(slot.sr, slot.disk_id)).holder != self.uuid:
                        raise Refused(f"a disk of {vm.name} belongs to another host")
                self.site.note_start(self, vm)
                self.guests[vm.server_id] = Guest()

    def _at_rest(self, server_id: str) -> Vm:
        if (vm := self.vms.get(server_id)) is None or vm.move is not None:
            raise (TryAgain if vm else Gone)(f"server {server_id} is moving, or has left")
        return vm

    # ----------------------------------------------------------------------------------------------------------- moves

    async def _move(self, call: MoveVm) -> None:
        """As in the agents, the guest leaves the source first, and the target then decides."""
        async with self.locks[call.server_id]:
            vm, target = self._at_rest(call.server_id), self.site.host(call.move.target_agent[0])
            if not target._answers(self) or vm.server_id in target.vms:
                raise NextHost(f"host {target.name} cannot take it")
            epochs = tuple((slot.disk_id, self.site.disks[slot.disk_id].epoch) for slot in vm.media)
            power = PowerState.RUNNING if vm.server_id in self.guests else PowerState.HALTED
            move = replace(call.move, prepared=True, ring_epochs=epochs, power=power)
            await target.vms.save(replace(vm, epoch=vm.epoch + 1, move=move))
            vm = await self.vms.save(replace(vm, move=move))
            await trio.sleep(2.0)
            await self.step(call)
            if target._answers(self) and (guest := self.guests.pop(vm.server_id, None)):
                self.site.in_transit[move.move_id, target.run] = guest
                self.endings[vm.server_id] = Ending.FAILURE
            await trio.sleep(1.0)
            await self.step(call)
            self._recover(vm)
            if vm.server_id in self.vms:
                raise MigrationFailed(f"server {vm.name} stays")

    def _recover(self, vm: Vm) -> None:
        move: Move = vm.move
        source, target = self.site.host(move.source_agent[0]), self.site.host(move.target_agent[0])
        if self is target:
            if source._answers(self) and getattr(source.vms.get(vm.server_id), "move", None) != move:
                self._decide(vm.server_id, move.move_id, commit=False)
        elif vm.server_id not in self.guests and not target._answers(self):
            raise Unreachable(f"host {target.name} does not answer")
        elif vm.server_id not in self.guests and target._decide(vm.server_id, move.move_id, commit=True):
            del self.vms[vm.server_id]
        else:
            self.vms[vm.server_id] = replace(vm, move=None)

    def _decide(self, server_id: str, move_id: str, *, commit: bool) -> bool:
        if (vm := self.vms.get(server_id)) and (move := vm.move) and move.move_id == move_id:
            guest, disks = self.site.in_transit.pop((move_id, self.run), None), self.site.disks
            is_due = all(
                (disks[key].holder, disks[key].epoch) == (move.source, epoch) for key, epoch in move.ring_epochs
            )
            del self.vms[server_id]
            if commit and is_due and (guest or not move.is_live):
                self._decisions[move_id], self.vms[server_id] = True, replace(vm, move=None)
                disks |= {key: replace(disks[key], holder=self.uuid) for key, _ in move.ring_epochs}
                self.guests |= {server_id: guest} if guest else {}
                self.endings.pop(server_id, None)
            self.site.world.note(f"{self.name} decides the move of {vm.name}: {server_id in self.vms}")
        return self._decisions.setdefault(move_id, False)

    # ------------------------------------------------------------------------------------------- for the real handlers

    def storage(self, sr: str) -> ModelRing:
        return self.ring

    async def disk(self, sr: str, disk_id: str) -> Disk:
        return await self.ring._get(disk_id)

    async def reports(self, storages: object) -> list[SrReport]:
        return [await self.ring.report()]

    async def domain(self, vm: Vm) -> Guest | None:
        return self.guests.get(vm.server_id)

    async def bridges(self) -> tuple[str, ...]:
        return ("br0",)

    async def cut(self, vm: Vm, *, is_failure: bool = False) -> None:
        self.end_guest(vm.server_id, Ending.FAILURE if is_failure else Ending.ORDERLY)

    def note_interrupted(self, uuid: str) -> None:
        self.endings |= {key: Ending.FAILURE for key, vm in self.vms.items() if vm.uuid == uuid}

    def interrupt(self, server_id: str) -> None:
        """Nothing here takes long."""


class Site:
    """The hosts and the ring."""

    def __init__(self, world: World, zones: tuple[int, ...], server_count: int) -> None:
        """Each host has room for `server_count` servers."""
        self.world, self.random = world, world.stream("hosts")
        self.hosts = [Host(self, number, zone, server_count) for number, zone in enumerate(zones, 1)]
        self.disks: dict[str, Disk] = {}
        self.in_transit: dict[tuple[str, int], Guest] = {}
        self.starts: list[str] = []
        self.strike: Callable[[Host, Call], None] = lambda host, call: None

    def host(self, name: str) -> Host:
        return next(host for host in self.hosts if host.name == name)

    def note_start(self, host: Host, vm: Vm) -> None:
        """No other instance runs, unless its own host cannot pause it."""
        self.world.note(f"{host.name} starts {vm.name}")
        self.starts.append(vm.name)
        for other in self.hosts:
            guest = other.guests.get(vm.server_id)
            can_pause = other.has_agent and not (other.is_frozen or other.was_frozen or other.is_agent_hung)
            if guest and not guest.is_paused and can_pause:
                raise Violation(f"{vm.name} starts on {host.name} while it runs on {other.name}")

    def running(self) -> dict[str, Host]:
        """By name: where each server runs with all its disks."""
        awake = ((host, key) for host in self.hosts for key, guest in host.guests.items() if not guest.is_paused)
        return {host.vms[key].name: host for host, key in awake if host.access_to(key) is DiskAccess.HELD}

    async def run(self) -> None:
        while True:
            await trio.sleep(1.0)
            for host in self.hosts:
                host.tick(trio.current_time())
