"""The servers of a dead host: giving them a new home, deleting them, and bringing the host up to date when it returns.

Problem: a VM's record is on its host, and only that host releases its disks. A dead host does neither.

Idea: the controller has the host's last report. Another host takes the shared disks from the dead one, and writes the record
again with a higher epoch. Whatever a crash or a returning host leaves between those steps, `tidy` finds in the reports.

A disk on the ring refuses its last holder's writes. So a server with all its disks there is also taken from a host that
is only silent. That host does not count as dead by this, and its guest may run on without disks until it is forgotten.
The same goes for a server that is stalled on a host that answers: see `scheduler.libvirt.controller.stalled`.

Invariants:
- A disk is taken only from a host that was declared dead, or that has just reported that it does not have the server. A
  disk on the ring is also taken from a silent host, on request from the server's last known home, or from a lost host.
  It is also taken from a host that has long reported that it can't reach the disk.
- A returning host deletes no shared disk that another host holds, and local disks only for a server that was deleted.
- The notes guard no data. Without them a stale record still loses by its epoch, and its disks name another holder.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
import trio

from scheduler.drivers.fencing import HostLoss, Outlook, Signs
from scheduler.drivers.hypervisor import (
    HypervisorError,
    NextHost,
    NextSr,
    PowerAction,
    PowerState,
    Refused,
    TryAgain,
    VmFacts,
    WrongState,
)
from scheduler.libvirt.calls.moves import EndMove, Readdress
from scheduler.libvirt.calls.ring import RING_SR
from scheduler.libvirt.calls.servers import DestroyVm, Detach
from scheduler.libvirt.calls.takeover import DiscardLeftover, Forget, FreeDisk, Probe, TakeDisks, TakeOver
from scheduler.libvirt.controller.hosts import Hosts, Link
from scheduler.libvirt.controller.losses import LossDetector, outlook
from scheduler.libvirt.controller.missed import Missed
from scheduler.libvirt.controller.stalled import StallDetector, is_stalled
from scheduler.libvirt.controller.takeover_lock import TakeoverLock
from scheduler.libvirt.controller.verbs.hardware import require_fit
from scheduler.libvirt.controller.verbs.servers import RELEASE_S
from scheduler.libvirt.model import Disk, Vm
from scheduler.libvirt.probe import PROBE_S, machine_answers
from scheduler.libvirt.view import Changed, Placed, View, is_on_ring

TIDY_S: Final = 1.0
ALL_EVERY_S: Final = 30.0
"""While no host's state changes, only what has changed is checked more often."""
NOTES_EVERY_S: Final = 10.0
"""While a host is silent: how often the notes of other controllers are read."""
WITNESSES_MAX: Final = 3
DETACH_AFTER_S: Final = 30.0
"""How long a host must be silent before a volume is taken from a guest that may still use it. An agent restarts sooner."""
TAKE_OVER_AFTER_S: Final = 10.0
"""How long a host must be silent before its servers restart elsewhere without a fence. Its agent may only be restarting."""
FORGET_S_MAX: Final = 20.0
"""How long other repairs wait for a host to end an old guest. Work that waits for a disk may hold its lock."""
_UP: Final = (PowerState.RUNNING, PowerState.PAUSED)

Repair = Callable[[], Awaitable[object]]

log = structlog.get_logger("scheduler.libvirt")


def hosts_without(view: View, server_id: str) -> tuple[str, ...]:
    """The hosts that cannot be writing to a server's disks: the dead, and live ones that have no record of it."""
    having = {each.host for each in view.records_of(server_id)}
    return tuple(host for host, seen in view.hosts.items() if seen.dead or (view.is_live(host) and host not in having))


def is_orphan(view: View, placed: Placed) -> bool:
    """Whether a VM waits for a dead host: its home, or the target of a move whose guest has left the source."""
    move = placed.vm.move
    if view.is_dead(placed.host):
        return True
    has_left = move is not None and move.source == placed.host and move.prepared and placed.report.power not in _UP
    if move is None or not has_left or move.copied:
        return False
    return view.is_dead(move.target) or (view.is_lost(move.target) and is_on_ring(view, placed.vm.server_id))


def ring_disks_of(view: View, server_id: str) -> tuple[tuple[str, str, int], ...]:
    """See `TakeOver.ring_disks`."""
    return tuple(
        (d.disk_id, d.holder, d.epoch) for d in view.disks_of(server_id) if (d.sr, d.user) == (RING_SR, server_id)
    )


def lost_holders(view: View, server_id: str) -> set[str]:
    """The lost hosts that hold disks of a server on the ring: its home, or the target of an interrupted takeover."""
    if not any(map(view.is_lost, view.hosts)):
        return set()
    found = {holder for _, holder, _ in ring_disks_of(view, server_id) if view.is_lost(holder)}
    return found if found and is_on_ring(view, server_id) else set()


def _is_shut_out(view: View, placed: Placed) -> bool:
    """Whether a halted VM cannot start, because a host took its disks and was then lost."""
    return placed.vm.move is None and placed.report.power not in _UP and bool(lost_holders(view, placed.vm.server_id))


def next_epoch(view: View, placed: Placed) -> int:
    """Return the epoch for a VM's new home: above all its records, also those that no report has shown.

    The other end of a move may have the next one. So may the target of each interrupted takeover, which has raised the
    epochs of the disks on the ring first.
    """
    vm, disks = placed.vm, ring_disks_of(view, placed.vm.server_id)
    unseen = sum(epoch for _, holder, epoch in disks if holder != placed.host)
    epoch = vm.epoch + 1 + (vm.move is not None) + (unseen + 1 if unseen else 0)
    return max([epoch, *(each.vm.epoch + 1 for each in view.records_of_vm(vm.uuid))])


def _discarding_host(view: View, disk: Disk) -> str:
    """The host that is to delete what a conversion has left on the ring. Empty for any other disk, and while in doubt.

    The evidence is the real disk on other storage, and that the move has ended on all hosts that answer.
    """
    real = view.disks[disk.disk_id]
    if disk.sr != RING_SR or real.sr == RING_SR or real.uuid != disk.uuid or real.unfinished:
        return ""
    if not view.lists_ring:  # its snapshots must go with it
        return ""
    moves = (each.vm.move for each in view.records if view.is_live(each.host))
    if any(copied == disk.disk_id for move in moves if move is not None for copied, _, _ in move.copied):
        return ""
    witnesses = [host for host in view.reach[real.sr] if view.is_live(host) and real.holder in ("", host)]
    if not witnesses or not (disk.unfinished or disk.epoch < real.epoch):
        return ""
    hosts = witnesses if view.is_dead(disk.holder) else [disk.holder]
    return min((host for host in hosts if view.is_live(host) and host in view.reach[RING_SR]), default="")


def _require_majorities(view: View, vm: Vm) -> None:
    """Raise WrongState unless a majority of the copies of each of the VM's ring disks answers.

    Taking only some of its disks would stop a guest that may still run, and start none.
    """
    for disk in view.disks_of(vm.server_id):
        if disk.user == vm.server_id and disk.replication is not None and not disk.replication.has_majority:
            raise WrongState(f"too few copies of disk {disk.name} answer; bring one of their hosts back")


def _require_no_guests(view: View, host: str) -> None:
    """A host that has lost only its folder has another uuid, and still runs its guests. Raises WrongState."""
    names = {each.vm.uuid: each.vm.name for each in view.records if each.host == host}
    for seen in (seen for seen in view.hosts.values() if not seen.dead):
        for vm in seen.report.foreign:
            if vm.uuid in names and vm.power in _UP:
                raise WrongState(
                    f"server {names[vm.uuid]} still runs on host {seen.report.host.name}; "
                    f"stop it there with `virsh destroy {vm.name}`"
                )


def _parts_of(view: View, changed: Changed) -> tuple[list[Placed], list[Disk]]:
    records = [each for server_id in changed.server_ids for each in view.records_of(server_id)]
    disks = [disk for server_id in changed.server_ids for disk in view.disks_of(server_id)]
    return records, disks + [disk for disk_id in changed.disk_ids for disk in view.copies_of(disk_id)]


class Takeover:
    """The `FencingVerbs` and `FailoverVerbs` of one pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self.loss_detector = LossDetector(hosts)
        self.stall_detector = StallDetector(hosts)
        self._lock = TakeoverLock()
        """Keeps `tidy` from undoing half a takeover."""

    # ----------------------------------------------------------------------------------------------------------- hosts

    def losses(self) -> Mapping[str, HostLoss]:
        return self.loss_detector.verdicts()

    def stalled(self) -> Mapping[str, str]:
        return self.stall_detector.verdicts

    def outlook(self, lost: Collection[str]) -> Outlook:
        return outlook(self._hosts.view, {member.name for member in self._hosts.members()}, lost)

    async def signs_of_life(self, host: str) -> Signs:
        hosts, link = self._hosts, self._hosts.link(host)
        witnesses = [each for each in hosts.links.values() if each is not link and each.answers][:WITNESSES_MAX]
        found = {Signs.LEFT if link.has_left else Signs.NONE}

        async def ask(question: Callable[[], Awaitable[bool]], sign: Signs) -> None:
            with suppress(HypervisorError), trio.move_on_after(3 * PROBE_S):
                if await question():
                    found.add(sign)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(hosts.refresh, [host], even_if_lost=True))
            nursery.start_soon(ask, partial(machine_answers, link.agent.address), Signs.MACHINE)
            for witness in witnesses:
                nursery.start_soon(ask, partial(witness.agent.call, Probe(link.agent.address)), Signs.SEEN_BY_OTHERS)
        return Signs.AGENT if link.answers else next(sign for sign in Signs if sign in found)

    async def declare_dead(self, host: str) -> None:
        """See `Hypervisor.declare_dead`. It holds until the host's agent answers again."""
        hosts = self._hosts
        await hosts.refresh([host] if host in hosts.view.hosts else None, even_if_lost=True)
        link = hosts.link(host)
        if link.has_left:
            _require_no_guests(await hosts.refresh(), host)
        if link.answers:
            raise WrongState(f"host {link.agent.name} answers, so its servers may be running")
        await hosts.note_dead(link)

    # --------------------------------------------------------------------------------------------------------- servers

    async def take_over(self, server_id: str, host: str) -> VmFacts:
        hosts = self._hosts
        await self._await_silence(server_id)
        async with self._lock.alone():
            await self._catch_up()
            placed = await hosts.vm(server_id)
            if placed.host in self._silent_hosts(server_id, TAKE_OVER_AFTER_S):
                placed = await self._end_arrivals(placed)
            if is_orphan(hosts.view, placed) or placed.host in self._silent_hosts(server_id, TAKE_OVER_AFTER_S):
                await self._take_over(placed, host)
                placed = await hosts.vm(server_id)
            elif not hosts.view.is_live(placed.host) or (placed.host != host and placed.report.power in _UP):
                name = hosts.agent(placed.host).name
                raise WrongState(f"server {placed.vm.name} is on host {name}, which is not fenced (any more)")
            return hosts.view.vm_facts(placed)

    async def fail_over(self, server_id: str, host: str) -> None:
        async with self._lock.beside_others(server_id, self._catch_up):
            has_stalled = await self._fail_over(server_id, host)
        if has_stalled:
            async with self._lock.alone():
                await self._catch_up()  # ends the old guest

    async def _fail_over(self, server_id: str, host: str) -> bool:
        """Take a server from its host, and return whether that host still answers."""
        hosts = self._hosts
        placed = hosts.view.vms.get(server_id) or await hosts.vm(server_id)
        if hosts.view.is_lost(placed.host) and is_on_ring(hosts.view, server_id):
            placed = await self._end_arrivals(placed)
        view, name = hosts.view, hosts.agent(placed.host).name
        if placed.host != host and is_stalled(view, placed):
            await self._take_stalled(placed, host)
            return True
        if view.is_live(placed.host):
            if placed.host != host and placed.report.power is not PowerState.HALTED:
                raise WrongState(f"host {name} answers, and server {placed.vm.name} runs there")
        elif not view.is_lost(placed.host):
            raise TryAgain(f"host {name} does not count as lost now")
        elif not is_on_ring(view, server_id):
            raise Refused(f"not all disks of server {placed.vm.name} are on the ring")
        else:
            await self._take_over(placed, host, is_unasked=True)
        return False

    async def _take_stalled(self, placed: Placed, host: str) -> None:
        """Take the disks, and leave the old guest. If the takeover fails, that guest can still resume."""
        if obstacle := self.stalled().get(placed.vm.server_id, "it has only just begun to wait for its disks"):
            raise TryAgain(f"server {placed.vm.name} stays for now: {obstacle}")
        if not is_on_ring(self._hosts.view, placed.vm.server_id):
            raise Refused(f"not all disks of server {placed.vm.name} are on the ring")
        await self._take_over(placed, host, is_unasked=True, has_stalled=True)

    async def _await_silence(self, server_id: str) -> None:
        """Wait until the server's silent host has been so for long enough. Raises WrongState if it answers meanwhile."""
        hosts = self._hosts
        if (home := (await hosts.vm(server_id)).host) in self._silent_hosts(server_id) and not hosts.view.is_lost(home):
            link = hosts.link(home)
            await trio.sleep_until(link.silent_since_s + TAKE_OVER_AFTER_S)
            if (await hosts.refresh([home])).is_live(home):
                raise WrongState(f"host {link.agent.name} answers again, so its servers are not restarted elsewhere")

    def _silent_hosts(self, server_id: str, for_s: float = 0.0) -> set[str]:
        """The hosts that are not fenced, and that a server can be taken from all the same."""
        links, now_s = self._hosts.links.values(), trio.current_time()
        silent = (link for link in links if (link.is_lost or link.silent_since_s + for_s <= now_s) and not link.dead)
        found = {link.report.host.uuid for link in silent if link.report}
        return found if found and is_on_ring(self._hosts.view, server_id) else set()

    async def _end_arrivals(self, placed: Placed) -> Placed:
        """Call off the moves from a silent host, also those that only one end has reported.

        The target decides, so the server may turn out to be there already.
        """
        hosts, vm = self._hosts, placed.vm
        arriving = (
            each for each in hosts.view.records if each.vm.uuid == vm.uuid and each.vm.is_arriving_at(each.host)
        )
        moves = (each.vm.move for each in (placed, *arriving))
        for move_id, target in sorted({(move.move_id, move.target) for move in moves if move is not None}):
            if hosts.view.is_live(target):
                await hosts.call(target, EndMove(vm.server_id, move_id, commit=False))
        return await hosts.vm(vm.server_id)

    async def _take_over(
        self, placed: Placed, host: str, *, is_unasked: bool = False, has_stalled: bool = False
    ) -> None:
        hosts, view, vm = self._hosts, self._hosts.view, placed.vm
        if vm.unfinished:
            raise WrongState(f"the VM of server {vm.name} is not finished")
        if any(slot.sr in view.srs and not view.srs[slot.sr].facts.shared for slot in vm.media):
            raise Refused(f"server {vm.name} has a disk on the dead host {hosts.agent(placed.host).name}")
        await hosts.require_live(host)
        require_fit(hosts.view, vm, host)
        ends = {placed.host} if vm.move is None else {vm.move.source, vm.move.target}
        # A source whose guest has left starts none while it waits for its dead target.
        waiting = (each.host for each in hosts.view.records if each.vm.uuid == vm.uuid and is_orphan(hosts.view, each))
        from_hosts = {*waiting, *hosts_without(hosts.view, vm.server_id)}
        from_hosts |= {placed.host} & {host}
        # Any other silent host that holds a disk may run the VM from a newer record, which no report has shown.
        silent = (ends & self._silent_hosts(vm.server_id)) | lost_holders(hosts.view, vm.server_id)
        if is_unasked:
            silent = set(filter(hosts.view.is_lost, silent))
        home = hosts.agent(placed.host)
        if has_stalled:
            silent.add(placed.host)
        if placed.host not in from_hosts | silent:
            raise TryAgain(f"host {home.name} has just answered")
        if unsure := (ends & view.hosts.keys()) - from_hosts - silent:
            raise TryAgain(f"server {vm.name} was moving, and host {hosts.agent(min(unsure)).name} may still run it")
        if silent:
            _require_majorities(hosts.view, vm)
        epoch = next_epoch(hosts.view, placed)
        call = TakeOver(
            replace(vm, epoch=epoch, move=None),
            tuple(sorted(from_hosts)),
            placed.report.nvram,
            tuple(sorted(silent)),
            ring_disks_of(hosts.view, vm.server_id),
            is_unasked,
            is_home=placed.host == host,
            stalled_on=(placed.host, home.name, home.address) if has_stalled else None,
        )
        await hosts.call(host, call)
        for end in sorted(((ends | silent) & view.hosts.keys()) - {host}):
            await hosts.note_missed(hosts.link(end), vm.uuid, Missed(vm.server_id, epoch - 1))

    async def before_power(self, server_id: str, action: PowerAction, host: str) -> VmFacts | None:
        """A dead host's server starts by a takeover. Returns its facts where nothing is left to do."""
        view = self._hosts.view
        placed = view.vms.get(server_id)
        if placed is None or not view.is_dead(placed.host):
            return None
        if action in (PowerAction.CUT, PowerAction.SHUT_DOWN):
            return view.vm_facts(placed)
        name = self._hosts.agent(placed.host).name
        if action is not PowerAction.START:
            raise WrongState(f"server {placed.vm.name} is off, because its host {name} is dead")
        if host in ("", placed.host):
            raise NextHost(f"host {name} is dead; `ringstead host evacuate {name}` gives its servers other hosts")
        await self.take_over(server_id, host)
        return None

    async def before_destroy(self, server_id: str) -> None:
        """Let the server be deleted without its dead hosts, or without silent ones if it is on the ring.

        They delete their local disks when they return.
        """
        hosts = self._hosts
        if not any(link.dead or link.is_lost for link in hosts.links.values()) and not self._silent_hosts(server_id):
            return
        async with self._lock.alone():
            await self._catch_up()
            view, silent = hosts.view, self._silent_hosts(server_id)
            if is_on_ring(view, server_id, unfinished_too=True):  # so that its build goes on elsewhere
                silent.update(filter(view.is_lost, view.hosts))
            dead = tuple(filter(view.is_dead, view.hosts))
            absent = {*dead, *silent}
            for each in view.records:
                if (each.vm.server_id, each.vm.owner) == (server_id, hosts.owner) and each.host in absent:
                    await hosts.note_missed(hosts.link(each.host), each.vm.uuid, Missed(server_id, deleted=True))
            held = (d for d in view.copies if (d.user, d.owner) == (server_id, hosts.owner) and d.holder in absent)
            for sr in sorted({disk.sr for disk in held if view.srs[disk.sr].facts.shared}):
                call = TakeDisks(server_id, dead, silent_hosts=tuple(silent), ring_disks=ring_disks_of(view, server_id))
                await hosts.call(hosts.host_of_sr(sr), call)

    def _is_out_of_reach(self, placed: Placed) -> bool:
        """Whether a volume may be taken out of a VM without its host."""
        link = self._hosts.link(placed.host)
        is_long = trio.current_time() >= link.silent_since_s + DETACH_AFTER_S
        return link.dead or (is_long and not placed.vm.move and is_on_ring(self._hosts.view, placed.vm.server_id))

    async def detach(self, server_id: str, disk_id: str) -> bool:
        """Take a shared volume out of a dead host's server, or a silent one's on the ring. False for any other server."""
        hosts = self._hosts
        if (placed := hosts.view.vms.get(server_id)) is None or not self._is_out_of_reach(placed):
            return False
        async with self._lock.alone():
            await hosts.check_deaths()
            link, disk = hosts.link(placed.host), await hosts.find_disk(disk_id)
            now = hosts.view.vms.get(server_id)
            if now is None or now.host != placed.host or not self._is_out_of_reach(now):
                return False
            if disk is None or disk.attached_to != server_id:
                return True
            if disk.server_id or not hosts.view.srs[disk.sr].facts.shared:
                raise WrongState(f"disk {disk.name} stays in its server until the dead host {link.agent.name} returns")
            before = link.missed.get(placed.vm.uuid, Missed(server_id))
            detached = tuple(sorted({*before.detached, (disk.sr, disk_id)}))
            await hosts.note_missed(link, placed.vm.uuid, replace(before, detached=detached))
            await hosts.call(hosts.host_of_sr(disk.sr), FreeDisk(disk.sr, disk_id, server_id, placed.host))
        return True

    def _is_held_by_dead(self, disk: Disk) -> bool:
        view = self._hosts.view
        return disk.owner == view.owner and view.srs[disk.sr].facts.shared and view.is_dead(disk.holder)

    # --------------------------------------------------------------------------------------------------------- tidying

    async def run(self) -> None:
        """Tidy up until cancelled."""
        tidied, tidied_states, notes_due, all_due = None, None, 0.0, 0.0
        while True:
            await trio.sleep(TIDY_S)
            if trio.current_time() >= notes_due:
                notes_due = trio.current_time() + NOTES_EVERY_S
                with suppress(HypervisorError):
                    await self._hosts.read_failures()
            if (view := self._hosts.view) is not tidied:
                states = self._host_states()
                is_all_due = states != tidied_states or trio.current_time() >= all_due
                if await self.tidy(None if is_all_due else view.changed_since(tidied)):
                    tidied, tidied_states = view, states
                    all_due = trio.current_time() + ALL_EVERY_S if is_all_due else all_due

    def _host_states(self) -> object:
        """All that a repair depends on, beside the records and disks of its own server."""
        view, links = self._hosts.view, self._hosts.links.values()
        hosts = [(k.agent, bool(k.problem), k.answers, k.dead, k.is_lost, k.missed) for k in links]
        return hosts, view.lists_ring, {sr: set(reach) for sr, reach in view.reach.items()}

    async def tidy(self, changed: Changed | None = None) -> bool:
        """Finish what dead hosts have left open, and bring those that have returned up to date. False if that failed.

        With `changed`, all else is known to be tidy.
        """
        async with self._lock.alone():
            try:
                return not any(self._repairs(changed)) or await self._catch_up()
            except HypervisorError:
                return False

    async def _catch_up(self) -> bool:
        """Each repair is decided from reports that were read after the previous one."""
        hosts, tried, is_done = self._hosts, set[object](), True
        await hosts.read_failures()
        await hosts.check_deaths()
        await hosts.refresh_all()
        while found := next((each for each in self._repairs() if each[0] not in tried), None):
            key, repair = found
            tried.add(key)
            try:
                await repair()
            except HypervisorError as error:
                log.warning("what a host's failure has left is not tidied yet", reason=str(error))
                is_done = False
            await hosts.refresh_all()
        return is_done

    def _repairs(self, changed: Changed | None = None) -> Iterator[tuple[object, Repair]]:
        """Each with a key that names it."""
        hosts, view = self._hosts, self._hosts.view
        for link in hosts.links.values():
            for vm_uuid, missed in link.missed.items() if not link.problem else ():
                yield ("missed", link.agent.name, vm_uuid), partial(self._make_up, link, vm_uuid, missed)
        records, disks = (view.records, view.copies) if changed is None else _parts_of(view, changed)
        for placed in records:
            if placed.vm.owner == view.owner and (call := self._readdress(placed)):
                yield ("address", placed.host, placed.vm.uuid), partial(hosts.call, placed.host, call)
            if placed.vm.owner == view.owner and (repair := self._repair_of(placed)):
                yield ("record", placed.host, placed.vm.uuid), repair
        for disk in disks:
            if disk.owner == view.owner and disk.holder and (repair := self._repair_of_disk(disk)):
                yield ("disk", disk.uuid), repair

    def _readdress(self, placed: Placed) -> Readdress | None:
        """A move ends only when its hosts reach each other."""
        hosts, move = self._hosts, placed.vm.move
        if move is None or not all(map(hosts.view.is_live, (move.source, move.target))):
            return None
        source, target = ((agent.name, agent.address) for agent in map(hosts.agent, (move.source, move.target)))
        if (source, target) == (move.source_agent, move.target_agent):
            return None
        return Readdress(placed.vm.server_id, move.move_id, source, target)

    def _repair_of(self, placed: Placed) -> Repair | None:
        hosts, view, vm = self._hosts, self._hosts.view, placed.vm
        is_live, current = view.is_live(placed.host), view.vms.get(vm.server_id)
        if vm.move is not None and vm.is_arriving_at(placed.host):
            if is_live and view.is_dead(vm.move.source):
                return partial(hosts.call, placed.host, EndMove(vm.server_id, vm.move.move_id, commit=False))
        elif current is not None and current.vm.uuid == vm.uuid and current.vm.epoch > vm.epoch:
            # The source of a move lets go by itself, and deletes its old copies then.
            is_told_later = view.is_dead(placed.host) or placed.host in self._silent_hosts(vm.server_id)
            if is_told_later or (is_live and vm.move is None):
                return partial(hosts.note_missed, hosts.link(placed.host), vm.uuid, Missed(vm.server_id, vm.epoch))
        elif is_live and (is_orphan(view, placed) or _is_shut_out(view, placed)):
            return partial(self._take_over, placed, placed.host, is_unasked=True)
        return None

    def _repair_of_disk(self, disk: Disk) -> Repair | None:
        hosts, view = self._hosts, self._hosts.view
        if not disk.user and self._is_held_by_dead(disk):
            with suppress(NextSr):
                return partial(hosts.call, hosts.host_of_sr(disk.sr), FreeDisk(disk.sr, disk.disk_id, "", disk.holder))
        if host := _discarding_host(view, disk):
            return partial(hosts.call, host, DiscardLeftover(disk))
        home = view.vms.get(disk.user)
        if home is None or home.host == disk.holder or home.vm.move or not view.srs[disk.sr].facts.shared:
            return None
        if view.disks[disk.disk_id] is not disk:  # a move has left this copy, and only its holder deletes it
            return None
        if (
            view.is_live(home.host)
            and home.host in view.reach[disk.sr]
            and disk.holder in hosts_without(view, disk.user)
            and not self._may_hide(disk.holder, disk.user)
        ):
            call = TakeDisks(disk.user, (disk.holder,), as_home=True, ring_disks=ring_disks_of(view, disk.user))
            return partial(hosts.call, home.host, call)
        return None

    def _may_hide(self, host: str, server_id: str) -> bool:
        """Whether a host that has returned may still run a guest that the view no longer shows."""
        link = self._hosts.link(host)
        return not link.dead and any(missed.server_id == server_id for missed in link.missed.values())

    async def _make_up(self, link: Link, vm_uuid: str, missed: Missed) -> None:
        """Do on a host what it has missed."""
        hosts = self._hosts
        assert link.report is not None
        host, vm = link.report.host.uuid, next((each.vm for each in link.report.vms if each.vm.uuid == vm_uuid), None)
        if vm is not None and missed.deleted:
            await hosts.call(host, DestroyVm(missed.server_id))
        elif vm is not None and vm.epoch <= missed.epoch_max:
            if vm.move is not None and vm.move.copied:
                raise TryAgain(f"host {link.agent.name} has not ended the move of server {vm.name} yet")
            with trio.move_on_after(FORGET_S_MAX) as waiting:
                await hosts.call(host, Forget(missed.server_id, vm_uuid, missed.epoch_max))
            if waiting.cancelled_caught:
                raise TryAgain(f"host {link.agent.name} has not ended the old guest of server {vm.name} yet")
        elif vm is not None:
            # A note from a restored database may name a volume that has been attached again since.
            held = {(d.sr, d.disk_id) for d in hosts.view.copies if (d.holder, d.attached_to) == (host, vm.server_id)}
            for sr, disk_id in sorted(set(missed.detached) - held):
                await hosts.call(host, Detach(missed.server_id, sr, disk_id, RELEASE_S))
        await hosts.note_missed(link, vm_uuid, None)
