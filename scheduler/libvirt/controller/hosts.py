"""The agents of a pool, and the last report of each.

Problem: only the hosts know what exists, and any of them can be silent, also when the controller starts.

Idea: each host is followed by a call that returns when something has changed. The changes of its report are then read, and
it is stored in the notes. A verb confirms what it finds with a new report, and reads another after its call. A report has
only the host's share of the ring's disks. If the host knows of other changes there, a lister's report is read too.

Invariants:
- A report replaces only one that was asked for earlier, and only one of the same host. Links go by name and hosts by uuid,
  so what is known of a renamed or reinstalled host moves to another link.
- A host is forgotten only when it has no VM and holds no disk.
"""

from __future__ import annotations

import itertools
import math
import uuid
import zlib
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from operator import is_
from typing import Any, Final, TypeVar

import structlog
import trio

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextHost, NextSr, PowerState, Progress, Unreachable
from scheduler.drivers.notes import Notes
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.calls.disks import DeleteDisk
from scheduler.libvirt.calls.host import AwaitChange, Describe, DescribeChanges, ReportChanges
from scheduler.libvirt.controller.listers import COMPLETE, choose_listers, fitness
from scheduler.libvirt.controller.missed import Missed, caught_up
from scheduler.libvirt.model import Disk, Report, SrReport, Vm, VmReport
from scheduler.libvirt.nvram import holds_tpm
from scheduler.libvirt.probe import machine_answers
from scheduler.libvirt.report_changes import DiskTable, Mirror, Reporter, with_known_disks
from scheduler.libvirt.ring_report import with_last_disks, with_last_listed, without_disk
from scheduler.libvirt.view import Placed, Seen, View
from scheduler.libvirt.wire import NO_ANSWER, UNIX, Access, Agent, Call, KeptConnections, is_unknown_call, pack, unpack

A = TypeVar("A")

REREAD_S: Final = 30.0
"""How often a report is read while nothing changes: disks fill up without an event."""
FIGURES_PER_S: Final = 200
"""How many disks' growth is read in a second, at most. That takes about 3 % of a core, however large the pool is."""
RETRY_S: Final = 1.0
SETTLE_S: Final = 0.2
"""Changes come in bursts, and a verb reads the report by itself."""
REPORT_S_MAX: Final = 60.0
MEMBERS_EVERY_S: Final = 1.0
LISTERS_EVERY_S: Final = 1.0
NEXT_LISTER_S: Final = 1.0
"""How long a verb waits for one lister before it asks the next one too."""
_NOTE: Final = "host/"
_MISSED: Final = "missed/"
_LEFT: Final = f"{UNIX}/nonexistent/it-has-left-the-cluster"
"""The address of a host that has left with servers on it. Its old one may be another machine's by now."""

log = structlog.get_logger("scheduler.libvirt")


@dataclass(frozen=True)
class Member:
    """A host as the cluster lists it. `address` is `HOST:PORT` or `unix:PATH`."""

    name: str
    address: str


@dataclass(frozen=True)
class Note:
    report: Report
    dead: bool = False
    fenced_boot: str = ""


@dataclass(frozen=True)
class _NotedBoot:
    boot: str = ""


@dataclass(frozen=True)
class _NotedState:
    """A `Note` without its VMs and disks, which take long to decode."""

    report: _NotedBoot = _NotedBoot()
    dead: bool = False
    fenced_boot: str = ""


@dataclass
class Link:
    """The link to one host."""

    agent: Agent
    report: Report | None = None
    listed: DiskTable | None = None
    """See `Seen.listed`. It is never stored: each disk is in the note of the host whose share has it."""
    is_lister: bool = False
    mirror: Mirror = field(default_factory=Mirror)
    """What the host has sent. `report` and `listed` also have what the controller expects or remembers."""
    stand_in: Reporter | None = None
    """Makes the changes for an agent of an earlier release, from its whole reports."""
    figures_due_s: float = -math.inf
    is_staggered: bool = False
    """Whether its figures are read at moments of their own, as in a large pool."""
    figures_order: int = 0
    """The order of the last report that had the figures."""
    failed_order: int = 0
    """The order of the last read that has failed."""
    reading: trio.Lock = field(default_factory=trio.Lock)
    awaited: str | None = None
    """The generation whose end the follower is waiting for."""
    order: int = 0
    problem: str = "not reached yet"
    answers: bool = False
    """Whether its agent answered the last call, even if only with an error."""
    silent_since_s: float = math.inf
    """By trio's clock: when this process found that it does not answer."""
    dead: bool = False
    """It was declared dead, and has not answered since."""
    fenced_boot: str = ""
    """The boot in which it was last declared dead."""
    was_away: bool = False
    """It has been silent or has rebooted, and another controller may have fenced it meanwhile."""
    is_death_checked: bool = False
    """This process has declared it dead, or has found its machine silent after reading the note."""
    missed: Mapping[str, Missed] = field(default_factory=dict)
    """By the uuid of the VM."""
    expected: dict[str, tuple[VmReport, float]] = field(default_factory=dict)
    """By uuid: VMs that are being begun, each with the order after which reports would show it."""
    noted: Any = None
    noting: trio.Lock = field(default_factory=trio.Lock)
    following: trio.CancelScope | None = None
    is_misdirected: bool = False
    """Another host of the pool answers at its address."""
    is_lost: bool = False
    """Neither the controller nor the other hosts hear it: see `scheduler.libvirt.controller.losses`. Only its follower calls
    it."""
    calls: list[trio.CancelScope] = field(default_factory=list)
    _seen: tuple[tuple[object, ...], object, Seen] | None = None

    def seen(self) -> Seen:
        """Return the host's last report for the view. It is the same object until the link changes."""
        assert self.report is not None
        # Comparing reports would take long, and would skip the fields that equality leaves out.
        parts, standing = (self.report, self.missed, self.listed), (self.order, self.problem, self.dead, self.is_lost)
        if self._seen is None or standing != self._seen[1] or not all(map(is_, parts, self._seen[0])):
            self._seen = parts, standing, Seen(caught_up(self.report, self.missed), *standing, self.listed)
        return self._seen[2]

    async def read_changes(self, known: Callable[[], Mapping[str, Disk]], *, wants_figures: bool) -> Mirror:
        """Return the mirror with the host's changes. `known` gives the pool's disks by id. Raises HypervisorError."""
        mirror = self.mirror
        call = mirror.question(wants_list=self.is_lister or self.listed is not None, wants_figures=wants_figures)
        changes = await self._answer(call)
        return mirror.after(call, with_known_disks(changes, known()))

    async def _answer(self, call: DescribeChanges) -> ReportChanges:
        if (stand_in := self.stand_in) is None:
            try:
                return await self.agent.call(call)
            except HypervisorError as error:
                if not is_unknown_call(error, call):
                    raise
            stand_in = Reporter(uuid.uuid4().hex)
        report = await self.agent.call(Describe())
        self.stand_in = None if report.knows_changes else stand_in
        return stand_in.answer(call, report)

    @property
    def is_silent(self) -> bool:
        """Whether this process has found that it does not answer."""
        return self.silent_since_s < math.inf

    @property
    def is_quiet(self) -> bool:
        """Whether the host would have told its follower of any change since its last report."""
        return not self.problem and self.report is not None and self.awaited == self.report.generation

    @contextmanager
    def until_lost(self) -> Iterator[None]:
        """Cancel the block, a call to the host, and raise Unreachable as soon as the host is lost."""
        if not self.is_lost:
            with trio.CancelScope() as scope:
                self.calls.append(scope)
                try:
                    yield
                finally:
                    self.calls.remove(scope)
                return
        raise Unreachable(f"host {self.agent.name} does not answer", NO_ANSWER)

    @property
    def has_left(self) -> bool:
        """Whether it is no member any more, or its machine was reinstalled."""
        return self.agent.address == _LEFT


class Hosts:
    def __init__(self, owner: str, access: Access, members: Callable[[], Sequence[Member]], notes: Notes) -> None:
        """Prepare to follow the hosts. `members` is called every second, and must be quick."""
        self.owner = owner
        self.access = access
        self.members = members
        self.notes = notes
        self.kept = KeptConnections()
        self.links: dict[str, Link] = {}
        """By name."""
        self._orders = itertools.count(1)
        self._view = View(owner, ())
        self._is_view_current = False
        self._list_due = 0
        """A list that was asked for after this order has all changes on the ring that any report has hinted at."""
        self._appointing = trio.Lock()
        self._updating = trio.Lock()
        self._members: dict[str, Agent] | None = None
        self._noting_failure = trio.Lock()

    @property
    def view(self) -> View:
        """The view of the last reports."""
        if not self._is_view_current:
            self._view = View(self.owner, (link.seen() for link in self.links.values() if link.report), self._view)
            self._is_view_current = True
        return self._view

    @property
    def is_followed(self) -> bool:
        """Whether `run` keeps the reports current."""
        return any(link.following is not None for link in self.links.values())

    def changed(self) -> None:
        """Mark the view as out of date. Call it after changing a link."""
        self._is_view_current = False

    def set_lost(self, link: Link, *, is_lost: bool) -> None:
        """Record the verdict on a silent host. Nothing waits for a lost one any longer."""
        if link.is_lost != is_lost:
            link.is_lost = is_lost
            self.changed()
            for scope in link.calls if is_lost else ():
                scope.cancel()

    # ------------------------------------------------------------------------------------------------------- following

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Follow all hosts until cancelled."""
        with suppress(HypervisorError):
            await self.refresh()
        task_status.started()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_listers)
            while True:
                with suppress(HypervisorError):
                    await self._update_members()
                for link in self.links.values():
                    if link.following is None:
                        link.following = trio.CancelScope()
                        nursery.start_soon(self._follow, link, link.following)
                await trio.sleep(MEMBERS_EVERY_S)

    async def _update_members(self) -> None:
        async with self._updating:
            wanted = {each.name: Agent(each.name, each.address, self.access, self.kept) for each in self.members()}
            gone = any(link.has_left and not self._is_needed(link) for link in self.links.values())
            if wanted == self._members and not gone:
                return
            notes = await self.notes.read()
            self._members = dict(wanted)
            # A host that has left stays until its servers have been restarted elsewhere or deleted.
            noted = (key.removeprefix(_NOTE) for key in notes if key.startswith(_NOTE))
            former = {name: Agent(name, _LEFT, self.access) for name in (*noted, *self.links) if name not in wanted}
            for name, agent in {**wanted, **former}.items():
                link = self.links.setdefault(name, Link(agent))
                link.agent = agent
                if link.report is None:
                    _restored(link, notes)
            self.changed()
            for name in [name for name in former if not self._is_needed(self.links[name])]:
                if scope := self.links.pop(name).following:
                    scope.cancel()
            self.changed()

    def _is_needed(self, link: Link) -> bool:
        if link.report is None:
            return False
        view, held = self.view, (self.owner, link.report.host.uuid)
        return any(each.vm.owner == self.owner for each in caught_up(link.report, link.missed).vms) or any(
            (disk.owner, disk.holder) == held and view.srs[disk.sr].facts.shared for disk in view.copies
        )

    async def _identify(self, link: Link, report: Report) -> None:
        """Check which host a report is from, before it is taken for the link's.

        Raises Unreachable if it is another member's, and TryAgain.
        """
        name = link.agent.name

        def others() -> list[Link]:
            known = (each for each in self.links.values() if each.report and each.report.host.uuid == report.host.uuid)
            return [each for each in known if each is not link]

        def is_other_host() -> bool:
            return link.report is not None and link.report.host.uuid != report.host.uuid

        if others() or is_other_host():
            async with self._updating:
                member = next((each for each in others() if not each.has_left), None)
                if member is not None and (link.report is None or is_other_host()):
                    link.is_misdirected = True
                    raise Unreachable(
                        f"the agent at the address of host {name} has the identity of host {member.agent.name}; "
                        "correct the address, or empty its data folder if that was copied",
                        NO_ANSWER,
                    )
                if link.report is not None and is_other_host():
                    log.warning("a host was reinstalled; what it had stays with its earlier self", host=name)
                    earlier = Agent(f"{name}~{link.report.host.uuid[:8]}", _LEFT, self.access)
                    await self._hand_over(link, self.links.setdefault(earlier.name, Link(earlier)))
                for each in [each for each in others() if each.has_left]:
                    await self._hand_over(each, link)
        link.is_misdirected = False

    async def _hand_over(self, old: Link, new: Link) -> None:
        """Move what is known of a host to another link. A crash leaves it in both, and the next report repeats this."""
        new.report = new.report or old.report
        new.dead = old.dead
        new.fenced_boot = old.fenced_boot
        await self.note(new)
        for vm_uuid, missed in old.missed.items():
            await self.note_missed(new, vm_uuid, missed)
        for vm_uuid in old.missed:
            await self.note_missed(old, vm_uuid, None)
        async with old.noting:
            await self.notes.write(_NOTE + old.agent.name, None)
            old.report = None
            old.dead = False
            old.fenced_boot = ""
            old.noted = None
            old.listed = None
            old.is_lister = False
        self.changed()

    async def _follow(self, link: Link, scope: trio.CancelScope) -> None:
        try:
            with scope:
                while True:
                    if link.problem or link.report is None:
                        await trio.sleep(RETRY_S)
                    elif not await self._await_change(link, link.report.generation):
                        continue
                    await self._read(link, even_if_lost=True)
        finally:
            link.following = None

    async def _await_change(self, link: Link, generation: str) -> bool:
        """Wait until the host announces a change, or its report is due. Return whether the report must be read.

        It need not be if a verb has read the changed report meanwhile.
        """
        with suppress(HypervisorError):
            link.awaited = generation
            left_s = link.figures_due_s - trio.current_time()
            wait_s = min(REREAD_S, max(RETRY_S, left_s)) if link.is_staggered else REREAD_S
            try:
                has_changed = await link.agent.call(AwaitChange(generation, wait_s))
            finally:
                link.awaited = None
            if has_changed:
                await trio.sleep(SETTLE_S)
                return link.report is None or link.report.generation == generation
        return True

    async def _read(self, link: Link, *, even_if_lost: bool = False, wants_figures: bool = False) -> None:
        """Get a report that is asked for after now. Callers that wait together share one.

        Reads side by side would each fetch the same changes, and the slower a host is, the more of them there would be.
        Only a silent host is asked at once, since it may be back.
        """
        if link.is_silent:
            await self._read_now(link, even_if_lost, wants_figures)
            return
        asked = next(self._orders)
        async with link.reading:
            if max(link.figures_order if wants_figures else link.order, link.failed_order) < asked:
                await self._read_now(link, even_if_lost, wants_figures)

    async def _read_now(self, link: Link, even_if_lost: bool, wants_figures: bool) -> None:
        order, name, now_s = next(self._orders), link.agent.name, trio.current_time()
        wants_figures |= now_s >= link.figures_due_s
        mirror, problem, answers = None, f"host {name} did not finish its report in {REPORT_S_MAX:.0f} s", True
        try:
            with trio.move_on_after(REPORT_S_MAX):
                with nullcontext() if even_if_lost else link.until_lost():
                    found = await link.read_changes(lambda: self._view.disks, wants_figures=wants_figures)
                if order > link.order and found.report is not None:
                    await self._identify(link, found.report)
                mirror, problem = found, ""
        except HypervisorError as error:
            problem, answers = str(error), error.code != NO_ANSWER
        if order < link.order:
            return
        if problem and not link.problem:
            log.warning("a host cannot be used", host=name, reason=problem)
        if mirror is None:
            link.was_away = True
            link.failed_order = max(link.failed_order, order)
        else:
            self._take(link, mirror, order)
            if wants_figures:
                link.figures_order = order
                link.figures_due_s = now_s + _figures_pause_s(link, len(self._view.disks))
        link.problem = problem
        link.answers = answers
        link.dead = link.dead and not answers
        link.silent_since_s = math.inf if answers else min(link.silent_since_s, trio.current_time())
        link.is_death_checked &= link.dead
        link.is_lost &= not answers
        self.changed()
        try:
            await self.note(link)
        except HypervisorError as error:  # the next report tries again
            log.warning("a host's report was not stored", host=name, reason=str(error))

    def _take(self, link: Link, mirror: Mirror, order: int) -> None:
        """Make a new report the link's."""
        report, listed = mirror.report, mirror.listed
        assert report is not None
        ring = next((sr for sr in report.srs if sr.facts.uuid == RING_SR), None)
        has_complete_list = listed is not None and ring is not None and not ring.problem
        if not has_complete_list and mirror.list_version != link.mirror.list_version:
            self._list_due = next(self._orders)
        if not has_complete_list and listed is not None and link.listed is not None:
            listed = with_last_listed(listed, link.listed)
        link.was_away |= link.report is not None and link.report.boot != report.boot
        link.expected = {key: each for key, each in link.expected.items() if each[1] > order}
        link.report = _with_expected(_with_last_known(report, link.report), link)
        link.mirror = mirror
        link.listed = listed
        link.order = order

    # --------------------------------------------------------------------------------------------------------- listers

    async def _keep_listers(self) -> None:
        while True:
            await self._appoint_listers()
            await trio.sleep(LISTERS_EVERY_S)

    async def _appoint_listers(self) -> None:
        """Choose the listers, and read the new ones. Former ones keep sending their lists until another is complete."""
        async with self._appointing:
            tried = set[str]()
            while new := [
                each for each in self._choose_listers() if each.listed is None and each.agent.name not in tried
            ]:
                tried.update(each.agent.name for each in new)
                async with trio.open_nursery() as nursery:
                    for link in new:
                        nursery.start_soon(self._read, link)
            links = self.links.values()
            if any(link.is_lister and self._is_complete(link) for link in links):
                for link in (link for link in links if link.listed is not None and not link.is_lister):
                    link.listed = None
                    link.mirror = replace(link.mirror, listed=None)
                    self.changed()

    def _choose_listers(self) -> list[Link]:
        known = [(link.report.host.uuid, link) for link in self.links.values() if link.report]
        chosen = choose_listers(self.view, {host for host, link in known if link.is_lister})
        for host, link in known:
            link.is_lister = host in chosen and not link.problem
        return [link for _, link in known if link.is_lister]

    def _fitness(self, link: Link) -> int:
        return fitness(self.view, link.report.host.uuid) if link.report and link.listed is not None else 0

    def _is_complete(self, link: Link) -> bool:
        return self._fitness(link) == COMPLETE

    async def _read_list(self) -> None:
        """Bring the ring's disks up to date with what the hosts knew at their last reports. One good lister is enough."""
        if RING_SR not in self.view.srs:
            return
        due = self._list_due

        def listers() -> list[Link]:
            """Return the best ones, first those that have answered last."""
            rated = [(self._fitness(link), link) for link in self.links.values() if link.listed is not None]
            best = max((rating for rating, _ in rated), default=0)
            return sorted((link for rating, link in rated if rating == best > 0), key=lambda link: -link.order)

        def is_done() -> bool:
            return any(link.order > due for link in listers())

        async def read(link: Link, ended: trio.Event) -> None:
            await self._read(link)
            ended.set()
            if is_done():
                nursery.cancel_scope.cancel()

        if not is_done():
            async with trio.open_nursery() as nursery:
                for link in listers():
                    nursery.start_soon(read, link, ended := trio.Event())
                    with trio.move_on_after(NEXT_LISTER_S):
                        await ended.wait()
        if not self.view.lists_ring:
            await self._appoint_listers()

    # ----------------------------------------------------------------------------------------------------------- notes

    async def note(self, link: Link) -> None:
        """Store what is known of a host, unless only its figures or backups' snapshots have changed. Raises TryAgain."""
        async with link.noting:
            if link.was_away and not link.problem:
                # Controllers that differ in this would undo each other's network plans for good.
                stored = _noted_state(await self.notes.read_one(_NOTE + link.agent.name))
                link.was_away = False
                link.fenced_boot = stored.fenced_boot or link.fenced_boot
                self.changed()
            if (report := link.report) is not None:
                disks = _lasting_disks(report)
                lasting = (link.dead, report.host.uuid, report.boot, report.vms, disks)
                addresses = report.host.address, report.ring_address
                settings = (report.definitions, report.bridges, addresses, report.master_ids, _encryption_of(disks))
                if (lasting, settings) != link.noted:
                    note = Note(report, link.dead, report.boot if link.dead else link.fenced_boot)
                    await self.notes.write(_NOTE + link.agent.name, zlib.compress(pack(note), 1))
                    link.fenced_boot = note.fenced_boot
                link.noted = lasting, settings  # also if it is equal, or disks that have grown would be kept twice

    async def note_dead(self, link: Link) -> None:
        """Take a silent host for dead, durably. Raises TryAgain."""
        async with self._noting_failure:
            was_dead = link.dead
            link.dead = True
            link.is_death_checked = True
            try:
                await self.note(link)
            except BaseException:
                link.dead = link.dead and was_dead
                raise
            finally:
                self.changed()

    async def check_deaths(self) -> None:
        """Check once that each host that is recorded as dead is still silent.

        A restored database can call a host dead that has run guests since. It must be fenced again. Raises TryAgain.
        """
        async with self._noting_failure:
            for link in [each for each in self.links.values() if each.dead and not each.is_death_checked]:
                if await machine_answers(link.agent.address):
                    log.warning("a host that was fenced is up again, but its agent is not", host=link.agent.name)
                    link.dead = False
                    self.changed()
                    await self.note(link)
                link.is_death_checked = link.dead

    async def note_missed(self, link: Link, vm_uuid: str, missed: Missed | None) -> None:
        """Store what a host has missed of a VM, or that it has caught up. Raises TryAgain."""
        async with self._noting_failure:
            await self.notes.write(f"{_MISSED}{link.agent.name}/{vm_uuid}", pack(missed) if missed else None)
            others = {key: each for key, each in link.missed.items() if key != vm_uuid}
            link.missed = {**others, vm_uuid: missed} if missed else others
            self.changed()

    async def read_failures(self) -> None:
        """Learn what other controllers have noted of the hosts that are silent. Raises TryAgain."""
        if all(link.answers for link in self.links.values()):
            return
        async with self._noting_failure:
            notes = await self.notes.read()
            for link in self.links.values():
                if not link.answers and link.report is not None:
                    stored, missed = _noted_state(notes.get(_NOTE + link.agent.name)), _missed_by(link, notes)
                    is_dead = stored.dead and stored.report.boot == link.report.boot
                    if (is_dead, missed) != (link.dead, link.missed):
                        link.dead = is_dead
                        link.missed = missed
                        link.fenced_boot = stored.fenced_boot
                        self.changed()

    @asynccontextmanager
    async def expecting(self, host: str, vm: Vm) -> AsyncIterator[None]:
        """Count a VM as on the host from now on, around the call that begins it: the host may make it and fall silent.

        The host may make it and fall silent, so it counts as there from now on.

        Only a report that is asked for after the call can say otherwise. Raises TryAgain.
        """
        link, expected = self.link(host), VmReport(replace(vm, unfinished=True), PowerState.HALTED)
        assert link.report is not None
        link.expected[vm.uuid] = expected, math.inf
        try:
            link.report = _with_expected(link.report, link)
            self.changed()
            await self.note(link)
            yield
        finally:
            link.expected[vm.uuid] = expected, next(self._orders)

    # --------------------------------------------------------------------------------------------------------- reading

    async def refresh(
        self, hosts: Iterable[str] | None = None, *, even_if_lost: bool = False, wants_figures: bool = False
    ) -> View:
        """Return the view with new reports of these hosts, or of all, and with the ring's disks as they know them.

        Hosts that are known to be silent are left to their followers. Without `wants_figures`, disks may have grown since.
        """
        await self._update_members()
        if hosts is None:
            links = [link for link in self.links.values() if link.answers or link.following is None]
            links = links or list(self.links.values())
        else:
            wanted = set(hosts)
            links = [link for link in self.links.values() if link.report and link.report.host.uuid in wanted]
        async with trio.open_nursery() as nursery:
            for link in links:
                nursery.start_soon(partial(self._read, link, even_if_lost=even_if_lost, wants_figures=wants_figures))
        await self._read_list()
        return self.view

    async def refresh_changed(self) -> View:
        """Refresh the view like `refresh_all`, but skip the hosts that would have announced a change.

        So it costs what has changed.

        A change of the last moment may be missing, and so may the work of a call that has not ended. So nothing may be
        deleted or taken over because this view lacks it.
        """
        await self._update_members()
        links = self.links.values()
        if not any(link.is_quiet for link in links) or any(link.following is None for link in links):
            return await self.refresh_all()
        return await self.refresh(
            [link.report.host.uuid for link in links if link.report and link.answers and not link.is_quiet]
        )

    # --------------------------------------------------------------------------------------------------------- calling

    def link(self, host: str) -> Link:
        """Return the link to the host with that uuid. Raises Gone."""
        for link in self.links.values():
            if link.report is not None and link.report.host.uuid == host:
                return link
        raise Gone(f"the pool has no host {host}")

    def agent(self, host: str) -> Agent:
        """Return the agent of the host with that uuid. Raises Gone."""
        return self.link(host).agent

    async def call(
        self,
        host: str,
        call: Call[A],
        progress: Progress = lambda done: None,
        upload: AsyncIterable[bytes] | None = None,
    ) -> A:
        """Call a host's agent. Afterwards, the view shows what the call has changed."""
        link = self.link(host)
        if link.is_misdirected:
            raise Unreachable(link.problem, NO_ANSWER)
        try:
            with link.until_lost():
                answer = await link.agent.call(call, progress, upload)
        except HypervisorError as error:
            if call.changes and error.code != NO_ANSWER:
                await self._read(link)
                await self._read_list()
            raise
        if call.changes:
            await self._read(link)
            await self._read_list()
        return answer

    async def delete_disk(self, disk: Disk) -> None:
        """Delete a disk through the host that may work on it.

        A disk on the ring leaves all reports at once. An incomplete list would keep it, as one that may be on silent hosts.
        """
        await self.call(self.host_of_disk(disk), DeleteDisk(disk.sr, disk.disk_id, disk.uuid))
        reporters = self.view.ring_reporters(disk.disk_id) if disk.sr == RING_SR else {}
        for link in (self.link(host) for host, each in reporters.items() if each.uuid == disk.uuid):
            if link.report is not None:
                link.report = replace(link.report, srs=tuple(without_disk(sr, disk) for sr in link.report.srs))
            if link.listed is not None:
                link.listed = link.listed.changed((), [disk.disk_id])
            self.changed()

    # --------------------------------------------------------------------------------------------------------- finding

    async def require_live(self, host: str) -> None:
        """Check a host that is to get new work. Raises NextHost, Gone."""
        if not self.view.is_live(host) and not (await self.refresh([host] if self.view.hosts else None)).is_live(host):
            raise NextHost(self.link(host).problem)

    async def find_vm(self, server_id: str, *, to_create: bool = False) -> Placed | None:
        """A server's VM as its host has it now, or had it last if that is silent. Raises Unreachable if all hosts are.

        With `to_create`, None only leads to a creation. Then an unknown server is not sought on hosts that are quiet.
        """
        if to_create and server_id not in self.view.vms and server_id not in (await self.refresh_changed()).vms:
            return None
        if (known := self.view.vms.get(server_id)) is not None and self.view.is_live(known.host):
            found = (await self.refresh([known.host])).vms.get(server_id)
            if found is not None and found.host == known.host and found.vm.move is None:
                return found
        return (await self.refresh_all()).vms.get(server_id)

    async def vm(self, server_id: str) -> Placed:
        """Return a server's VM and its host. Raises Gone if the pool lacks it."""
        if (found := await self.find_vm(server_id)) is None:
            raise Gone(f"the pool has no server {server_id}")
        return found

    async def find_disk(self, disk_id: str, *, to_create: bool = False) -> Disk | None:
        """A disk as its storage has it now, or had it last if that is away. See `find_vm` for `to_create`."""
        if to_create and disk_id not in self.view.disks and disk_id not in (await self.refresh_changed()).disks:
            return None
        if (known := self.view.disks.get(disk_id)) is not None:
            live = [host for host in self.view.reach[known.sr] if self.view.is_live(host)]
            asked = [known.holder] if known.holder in live else live[-1:]
            view = await self.refresh(asked)
            found = view.disks.get(disk_id)
            if any(map(view.is_live, asked)) and found is not None and found.sr == known.sr:
                return found
        return (await self.refresh_all()).disks.get(disk_id)

    async def disk(self, disk_id: str) -> Disk:
        """Return a disk's record. Raises Gone if the pool lacks it."""
        if (found := await self.find_disk(disk_id)) is None:
            raise Gone(f"the pool has no disk {disk_id}")
        return found

    async def refresh_all(self) -> View:
        """Read new reports of all hosts that answer, and return the view. Raises Unreachable if none does."""
        await self.refresh()
        self.require_any()
        return self.view

    def require_any(self) -> None:
        """Raise Unreachable if the pool has hosts, and none can be used."""
        if self.links and all(link.problem for link in self.links.values()):
            raise Unreachable(next(iter(self.links.values())).problem)

    def host_of_sr(self, sr: str) -> str:
        """A host that can work on a storage; the same one while it lives. Raises Gone, NextSr."""
        view = self.view
        if sr not in view.srs:
            raise Gone(f"the pool has no storage {sr}")
        if live := [host for host in view.reach[sr] if view.is_live(host)]:
            return min(live)
        reason = view.srs[sr].problem or view.hosts[view.reach[sr][0]].problem
        raise NextSr(f"no host reaches storage {view.srs[sr].facts.name}: {reason}")

    def host_of_disk(self, disk: Disk) -> str:
        """The host that may work on a disk: its holder, or for a snapshot the holder of its disk. Raises Unreachable."""
        original = self.view.disks.get(disk.snapshot_of)
        if holder := disk.holder or (original.holder if original is not None and original.sr == disk.sr else ""):
            return holder
        try:
            return self.host_of_sr(disk.sr)
        except NextSr as error:
            raise Unreachable(str(error)) from error


def _figures_pause_s(link: Link, disk_count: int) -> float:
    """Return how long a host's figures are not read again. The first pause differs by host, or all would come at once."""
    pause_s = disk_count / FIGURES_PER_S
    if pause_s <= REREAD_S or link.is_staggered:
        return pause_s
    link.is_staggered = True
    return pause_s * zlib.crc32(link.agent.name.encode()) / (1 << 32)


def _lasting_disks(report: Report) -> list[list[Disk]]:
    """Return each storage's disks without the snapshots of backups, which come and go each minute."""
    return [
        [disk for disk in sr.disks if not (disk.snapshot_of and disk.disk_id.startswith(BACKUP_DISK))]
        for sr in report.srs
    ]


def _encryption_of(disks: list[list[Disk]]) -> list[tuple[str, bool] | None]:
    """Return what lasts of each disk's encryption. A controller that starts while the host is away must know it."""
    found = (disk.replication and disk.replication.encryption for of_sr in disks for disk in of_sr)
    return [(each.master_id, each.has_plain_data) if each else None for each in found]


def _restored(link: Link, notes: Mapping[str, bytes]) -> Link:
    """The link, given what the notes say of its host."""
    if stored := notes.get(_NOTE + link.agent.name):
        note = unpack(zlib.decompress(stored), Note)
        link.report = note.report
        link.dead = note.dead
        link.fenced_boot = note.fenced_boot
    link.missed = _missed_by(link, notes)
    return link


def _missed_by(link: Link, notes: Mapping[str, bytes]) -> dict[str, Missed]:
    prefix = f"{_MISSED}{link.agent.name}/"
    return {key[len(prefix) :]: unpack(each, Missed) for key, each in notes.items() if key.startswith(prefix)}


@lru_cache(maxsize=128)
def _noted_state(stored: bytes | None) -> _NotedState:
    """Decode a note. Those of silent hosts are asked for again and again."""
    state: _NotedState = unpack(zlib.decompress(stored), _NotedState) if stored else _NotedState()
    return state


def _with_expected(report: Report, link: Link) -> Report:
    present = {each.vm.server_id for each in report.vms}
    more = [each for each, _ in link.expected.values() if each.vm.server_id not in present]
    return replace(report, vms=(*report.vms, *more)) if more else report


def _lacks_nvram(report: VmReport) -> bool:
    """Whether the host could not read all of it. One that it only can't keep is still the newest."""
    if not report.nvram_problem:
        return False
    return not report.nvram or (report.vm.hardware.has_tpm and not holds_tpm(report.nvram))


def _with_last_known(report: Report, last: Report | None) -> Report:
    """A storage that is away keeps the disks that it had, and a VM whose NVRAM is unreadable keeps that."""
    nvram = {each.vm.uuid: each.nvram for each in (last.vms if last else ())}
    vms = (
        replace(each, nvram=nvram.get(each.vm.uuid, each.nvram)) if _lacks_nvram(each) else each for each in report.vms
    )
    before = {sr.facts.uuid: sr for sr in (last.srs if last else ())}

    def kept(sr: SrReport) -> SrReport:
        old = before.get(sr.facts.uuid, sr)
        return with_last_disks(sr, old) if sr.facts.uuid == RING_SR else replace(old, problem=sr.problem)

    return replace(report, vms=tuple(vms), srs=tuple(kept(sr) if sr.problem else sr for sr in report.srs))
