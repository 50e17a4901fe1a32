"""The writer of one replica set: it holds elections, and in each epoch serves the stream and looks after the copies.

Problem: copies fail and return while a guest writes, and another host may take the disk at any time.

Idea: within an epoch, every current copy must answer every request. Whenever a copy fails, lags or has caught up, the writer
ends the epoch and holds an election for the next. The guest's requests wait in the stream meanwhile. A copy that answers but
is behind is a *learner*: it gets the writes and is repaired, but nothing waits for its answers.

Invariants:
- The set of current copies never changes within an epoch.
- A writer that has had the write lock ends for good when it finds another. So it never sends its log over another's writes.
- The record changes only when all current copies have stored it.
- Slowness never leaves fewer than two current copies.
- Changes that a full ring cannot apply block nothing: the writer ends as in a crash, and its clients repeat them later.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import Final

import structlog
import trio

from ringstead_common.trio_waiting import polls
from ringstead_common.waiting import Backoff
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.ring_disks.comparison import Purpose
from scheduler.libvirt.ring_disks.election import Election, Start, is_full
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.link import Answer, Link, LinkFailed, Signal
from scheduler.libvirt.ring_disks.links import LAG_S_MAX, SLOW, TICK_S, Connect, Failures, Links
from scheduler.libvirt.ring_disks.messages import FLUSH, HELLO, PING, RECORD, Hello
from scheduler.libvirt.ring_disks.pace import Turn, unthrottled
from scheduler.libvirt.ring_disks.quorum import has_quorum, next_members
from scheduler.libvirt.ring_disks.record import FULL, Record, Status, WriteLock
from scheduler.libvirt.ring_disks.repair import Outcome, Participants, Repair, Unreadable, differing_regions
from scheduler.libvirt.ring_disks.scrubber import Scrubber
from scheduler.libvirt.ring_disks.speed import SLOW_FLUSHES, SlowFlushes, straggler
from scheduler.libvirt.ring_disks.stream import Stream, Superseded
from scheduler.libvirt.ring_disks.verdict import Rank
from scheduler.libvirt.wire import pack, unpack

PROBE_S: Final = 2.0
"""How often a missing copy is looked for."""
_RETRY_S: Final = 0.04, 2.0
"""The first and the longest wait after a failed election."""
_YIELD_S: Final = 0.5, 8.0
"""How long a writer lets a rival's election run. It doubles, so the rival gets through in the end."""
_IDLE_TICKS: Final = 4
"""After so many without a request, the stream is flushed and the timer stops."""
_UNFLUSHED_TICKS_MAX: Final = 20
"""A guest that never flushes gets a flush after so many, which shows a slow copy."""
_ROOM_S: Final = 0.5
"""How often full copies are asked whether they have room again."""
_TRIAL_S: Final = 5.0
"""How often a slow copy may show that it is fast again."""
LOSS_PATIENCE_S: Final = 60.0
"""How long elections wait for a member that may have the last intact copy of a block."""

log = structlog.get_logger("scheduler.disks")


@dataclass(frozen=True)
class WriterContext:
    """What all writers of a host share."""

    host: str
    connect: Connect
    is_local: Callable[[str], bool]
    """Whether a store is this host's."""
    turn: Turn
    random: Random
    now_s: Callable[[], float]
    """Seconds since 1970. It only schedules scrubs."""
    changed: Callable[[], None]
    """Called when a writer's `progress` or `problem` has changed."""
    wants_checksums: Callable[[], bool]
    geometry: Geometry = field(default_factory=Geometry)


class Writer:
    """Keeps a majority of one set's copies current, and stores changes of its record.

    `run` it once. It may write to the stream only while the record has its `write_lock`.
    """

    def __init__(self, group: str, known: Record, context: WriterContext, *, founds: bool = False) -> None:
        """Prepare a writer that first asks the stores of the `known` record.

        With `founds`, those become the members unless a majority says otherwise. That creates a set, or recovers one.
        """
        self.group = group
        self.record = known
        self._context = context
        self._founding = known if founds else None
        self.write_lock = WriteLock(context.host, context.random.getrandbits(63))
        self.changed = Signal()
        self.stream = Stream(context.random, self.changed.notify, self._on_flush_timed)
        self.scrubber = Scrubber(self, context.geometry, context.now_s)
        self.progress: dict[str, float] = {}
        """By store: how much of a running repair is done."""
        self.problem = ""
        self.copied_bytes = 0
        self.is_equalizing = False
        """Whether an election has its promises, and is making a majority equal."""
        self._full_at = 0
        """The stream's position when a current copy last ran out of room."""
        self._has_write_lock = False
        self._failures = Failures()
        self._epoch = 0
        self._links: Links | None = None
        """The links of the established epoch."""
        self._is_ending = False
        """Whether the epoch is to be followed by another."""
        self._is_working = False
        self._change_lock = trio.Lock()
        self._wanted_change: Callable[[Record], Record] | None = None
        """The change of the record that a caller of `change` waits for."""
        self._proposed: Record | None = None
        """The record that was last sent to the copies. They may have stored it without saying so."""
        self._scrubbing: tuple[Repair, Participants] | None = None
        """What compares the current copies of the established epoch."""
        self._slow_flushes = SlowFlushes()
        self._replay_until = 0
        """The position up to which only the log is known to have the acknowledged changes."""
        self._own_epochs: set[int] = set()
        """Its last established epoch, and those that it has tried since."""
        self._unreadable_since_s = math.inf
        """Since when elections have failed for a block that no copy which answers can read."""
        self._yield_backoff = Backoff(*_YIELD_S)

    @property
    def is_serving(self) -> bool:
        """Whether it has an established epoch that is not about to end."""
        return self._links is not None and not self._is_ending

    @property
    def is_working(self) -> bool:
        """Whether it repairs, scrubs or changes members, or is about to."""
        return self._is_working or self.scrubber.is_working or bool(self.progress) or self.is_equalizing

    @property
    def waits_for_member(self) -> bool:
        """Whether its elections wait for a copy that may have a block. A new writer would begin that wait anew."""
        waited_s = trio.current_time() - self._unreadable_since_s
        return 0 <= waited_s < 2 * LOSS_PATIENCE_S

    @property
    def waits_for_room(self) -> bool:
        """Whether writes are held back, or a change that a full copy has refused is not durable yet."""
        return self.stream.is_full or self.stream.flushed < self._full_at

    @property
    def has_checksums(self) -> bool:
        """Whether every block that it may read has a checksum."""
        return self.is_serving and self.scrubber.is_all_checked

    @property
    def slow(self) -> tuple[str, ...]:
        """The stores whose copies were left out for being slow."""
        return tuple(sorted(self._failures.slow))

    @property
    def current(self) -> list[str]:
        """The stores of the current copies; none during an election."""
        return [] if self._links is None else [link.store for link in self._links.voting]

    async def examine(self, file: int, page: int) -> Outcome:
        """Scrub the page at offset `page` of a file, and return what stays lost or in doubt. Raises Superseded.

        It waits for an epoch, and tries again if a copy fails.
        """
        while True:
            await self.changed.until(lambda: self.is_serving or self.stream.is_ended)
            if self._scrubbing is None or self.stream.is_ended:
                raise Superseded("the disk's writer on this host has ended")
            try:
                return await self.scrubber.examine(*self._scrubbing, file, page)
            except LinkFailed:
                await trio.sleep(TICK_S)

    def reconnect(self) -> None:
        """End the epoch in order, so that the copies are equal, and connect to them anew."""
        self._end_epoch()

    def follow_settings(self) -> None:
        """Hold an election that switches checksums on, if they are wanted by now."""
        if self.is_serving and self._lacks_checksums(self.record):
            self._end_epoch()

    def _lacks_checksums(self, record: Record) -> bool:
        """Tell whether the settings want checksums, and this living set has none yet."""
        return self._context.wants_checksums() and not record.checksums and not record.is_deleted

    def ping(self) -> None:
        """Ping all copies of the epoch without waiting, so that one which is gone gets noticed."""
        alive = [] if self._links is None else self._links.alive
        self._ask_all(alive, PING)

    async def confirm(self) -> None:
        """Return once a majority has shown that no other writer had an epoch when this was called. Raises Superseded."""
        epoch = self._epoch
        while True:
            await self.changed.until(lambda: self.is_serving or self.stream.is_ended)
            if self._links is None:
                raise Superseded("the disk's writer on this host has ended")
            if self._epoch != epoch:  # its election has shown it; a full copy fails before it answers a ping
                return
            with suppress(LinkFailed):
                for answer in self._ask_all(self._links.voting, PING):
                    await answer.get()
                return

    def _ask_all(self, links: list[Link], kind: int, body: bytes = b"") -> list[Answer]:
        """Send a request to each copy, and wake the timer that gives up on silent ones."""
        answers = [link.ask(kind, body=body) for link in links]
        self.stream.is_idle = False
        self.changed.notify()
        return answers

    async def change(self, change: Callable[[Record], Record]) -> Record:
        """Apply `change` to the record, store the result on all current copies, and return it. Raises Superseded.

        `change` may raise, and may be called again, also on its own result. If this is cancelled, the change may still
        take effect, and the epoch ends.
        """
        async with self._change_lock:
            self._begin_change(change)
            try:
                while True:
                    await self.changed.until(lambda: self.is_serving or self.stream.is_ended)
                    if self.record == self._proposed:
                        return self.record
                    links = self._links
                    if links is None:
                        raise Superseded("the disk's writer on this host has ended")
                    record = change(self.record)
                    if record == self.record:
                        return record
                    await self._store_record(links, replace(record, version=self.record.version + 1))
            finally:
                self._wanted_change = None

    def _begin_change(self, change: Callable[[Record], Record]) -> None:
        """Note the change of the record that is wanted now, and forget what was proposed for the one before."""
        self._wanted_change = change
        self._proposed = None

    async def _store_record(self, links: Links, record: Record) -> None:
        """Send a record to all current copies, and adopt it once all have stored it.

        The epoch ends if a copy fails, or if the record names other stores.
        """
        assert has_quorum(self.current, record), "a change of members needs a majority of the new ones"
        self._proposed = record
        is_stored = False
        answers = self._ask_all(links.voting, RECORD, pack(record))
        try:
            with suppress(LinkFailed):
                for answer in answers:
                    await answer.get()
                is_stored = True
        finally:
            if links is self._links:
                has_other_stores = set(record.stores) != set(self.record.stores)
                if not is_stored or has_other_stores:
                    self._is_ending = True
                if is_stored:
                    self._adopt_record(record)
                self.changed.notify()

    def _adopt_record(self, record: Record) -> None:
        """Make a stored record the writer's own, and note whether it has this writer's lock."""
        self.record = record
        self._has_write_lock = record.write_lock == self.write_lock
        if self._links is not None:
            self._links.record = record

    def _publish_progress(self, problem: str, **progress: float) -> None:
        """Set `problem` and each store's `progress`, in whole percents. Tell the host if they have changed."""
        progress = {store: math.floor(done * 100) / 100 for store, done in progress.items()}
        if (problem, progress) != (self.problem, self.progress):
            self.problem = problem
            self.progress = progress
            self._context.changed()

    # --------------------------------------------------------------------------------------------------------- epochs

    async def run(self) -> None:
        """Hold elections and serve their epochs, until superseded or cancelled. Then end the stream. Raises nothing."""
        backoff = Backoff(*_RETRY_S)
        try:
            while True:
                began_s = trio.current_time()
                epoch_before = self._epoch
                has_served = await self._run_epoch()
                if has_served is None:
                    return
                if has_served:
                    backoff.reset()
                else:
                    wait_s = backoff.next_s()
                    # An election that found no majority has waited already. Rivals for an epoch need the whole wait.
                    if self._epoch == epoch_before:
                        took_s = trio.current_time() - began_s
                        wait_s = max(_RETRY_S[0], wait_s - took_s)
                    jitter = 0.5 + self._context.random.random()
                    await trio.sleep(wait_s * jitter)
        finally:
            self._links = None
            self.stream.end()
            self.changed.notify()

    async def _run_epoch(self) -> bool | None:
        """Hold one election, and serve its epoch until that ends.

        Return True if it has served, and None if the writer is to end. False means that the next election should wait:
        this one has failed, or the ring was full and nothing got flushed.
        """
        async with trio.open_nursery() as nursery:
            links = Links(nursery, self._hello, self._context.connect, self._failures, self._on_replies)
            try:
                nursery.start_soon(self._run_timer, links)
                await self._elect(links, nursery)
                flushed_before = self.stream.flushed
                was_full = self.waits_for_room
                await self._serve(links)
                return not was_full or self.stream.flushed > flushed_before
            except LinkFailed as error:
                self._publish_progress(str(error))
                return False
            except Superseded:
                return None
            finally:
                self._links = None
                links.close()
                nursery.cancel_scope.cancel()

    def _hello(self, store: str) -> Hello:
        """Return the first message of a connection to this set's copy in a store."""
        return Hello(store, self.group, self._context.host, knows_checksums=True, knows_keys=True)

    def _on_replies(self, link: Link) -> None:
        """Pass a link's replies or failure on to the stream. End the epoch if a current copy has failed."""
        self.stream.on_replies(link)
        if link.failure and self._links is not None and link in self._links.voting:
            self._is_ending = True
            if link.failure == FULL:
                self._full_at = self.stream.position
        if link.failure or self.stream.damaged:
            self.changed.notify()

    def _on_flush_timed(self, took_s: dict[str, float]) -> None:
        """Note each store's time for a flush. Leave out a copy that is slow again and again, if the others suffice."""
        store = self._slow_flushes.add(took_s)
        links = self._links
        if store is None or links is None:
            return
        others = [link.store for link in links.voting if link.store != store and not link.failure]
        if has_quorum(others, self.record):
            self._slow_flushes = SlowFlushes()
            self._failures.end_backoff(others)
            self._failures.slow.add(store)
            self._context.changed()
            self._end_epoch()

    async def _run_timer(self, links: Links) -> None:
        """At each tick, give up on silent or lagging copies, and flush writes that have waited for long.

        It sleeps while the writer is idle, and runs until cancelled.
        """
        stream = self.stream
        idle_ticks = 0
        unflushed_ticks = 0
        last_request_count = -1
        last_flushed = stream.flushed
        while True:
            await trio.sleep(TICK_S)
            links.tick()

            is_busy = links is not self._links or self.is_working or any(link.waiting for link in links.alive)
            has_new_requests = stream.request_count != last_request_count
            idle_ticks = 0 if is_busy or has_new_requests else idle_ticks + 1
            last_request_count = stream.request_count

            is_still_unflushed = stream.has_unflushed and stream.flushed == last_flushed
            unflushed_ticks = unflushed_ticks + 1 if is_still_unflushed else 0
            last_flushed = stream.flushed

            for link in self._slow_learners(links):
                if stream.is_held_back_by(link):
                    link.fail(SLOW)

            is_idle = idle_ticks >= _IDLE_TICKS
            is_flush_due = is_idle or unflushed_ticks >= _UNFLUSHED_TICKS_MAX
            if is_flush_due and stream.has_unflushed:
                stream.flush()
            elif is_idle:
                stream.is_idle = True
                await self.changed.until(lambda: not stream.is_idle or self.is_working or self._is_ending)

    def _slow_learners(self, links: Links) -> list[Link]:
        """Return the live links to copies that are not current, and count as slow."""
        return [link for link in links.alive if link.store in self._failures.slow and link not in links.voting]

    async def _elect(self, links: Links, nursery: trio.Nursery) -> None:
        """Establish a new epoch: get promises, make a majority equal, and adopt its record.

        Raises LinkFailed if this attempt fails, and Superseded if the writer is to end.
        """
        election = Election(links, self.record, self._founding)
        self._require_write_lock(await election.gather())
        nursery.start_soon(election.end_if_outdated)
        is_repairing = not self._has_write_lock and self._wanted_change is None
        await self._yield_to_rivals(election, is_repairing=is_repairing)

        try:
            start = await election.promise(is_repairing=is_repairing)
        finally:
            self._epoch = election.epoch
        self._require_write_lock(start)
        self._note_source(election.statuses[start.store], election.epoch)
        record = self._first_record(start)
        empty = {store for store, status in election.statuses.items() if status.record is None}
        self.scrubber.findings.renewed |= empty & {each.store for each in record.bad_blocks}

        current = await self._equalize_and_join(election, links, start, record)
        self._own_epochs = {election.epoch}
        self._check_room(election, record)
        self._founding = None
        self._links = links
        # A former member may delete its copy only after an epoch that it has not promised.
        has_former = any(store not in record.stores for store in election.statuses)
        self._is_ending = has_former or any(link.failure for link in current)
        self._adopt_record(record)

    async def _yield_to_rivals(self, election: Election, *, is_repairing: bool) -> None:
        """Give up this election if another host's writer has got a later promise, and should go first.

        A writer that only repairs ends with Superseded. One with the write lock waits and raises LinkFailed, unless
        the rivals only repair.
        """
        statuses = election.statuses.values()
        promised_elsewhere = (each for each in statuses if each.writer not in ("", self._context.host))
        rivals = [each for each in promised_elsewhere if 0 < self._epoch < each.promised]
        if rivals and is_repairing:
            raise Superseded("another host looks after the copies")
        if self._has_write_lock and not all(each.is_repairing for each in rivals):
            self._epoch = max(each.promised for each in statuses)
            await trio.sleep(self._yield_backoff.next_s())
            raise LinkFailed("another host holds an election")

    async def _equalize_and_join(self, election: Election, links: Links, start: Start, record: Record) -> list[Link]:
        """Repair a majority at full speed, have it join the epoch, and return its links. Raises LinkFailed.

        A block that none of them can read is given up in a recovery, or after LOSS_PATIENCE_S if there are checksums.
        """
        repair = self._new_repair(record, unthrottled)
        has_waited = record.checksums and trio.current_time() > self._unreadable_since_s + LOSS_PATIENCE_S
        repair.accepts_loss = start.is_forced or has_waited
        repair.has_spare = bool(links.spare)
        self.is_equalizing = True
        try:
            current = await election.join(start, record, repair)
        except Unreadable:
            self._unreadable_since_s = min(self._unreadable_since_s, trio.current_time())
            self._failures.end_backoff(links.spare)  # a current copy that was left out may have the block
            raise
        finally:
            self.is_equalizing = False
            self.copied_bytes += repair.copied_bytes
        self._unreadable_since_s = math.inf
        return current

    def _new_repair(self, record: Record, turn: Turn) -> Repair:
        """Return a `Repair` for this writer's stream, whose steps are paced by `turn`."""
        context = self._context
        findings = self.scrubber.findings
        store_misread = self.scrubber.store_misread
        return Repair(self.stream, context.geometry, context.random, turn, findings, record.checksums, store_misread)

    def _note_source(self, source: Status, epoch: int) -> None:
        """Note how far the log must be sent again, if an election's source may lack acknowledged changes.

        Once the copies have joined `epoch`, they no longer show that.
        """
        has_all_changes = source.is_intact and source.joined in self._own_epochs
        if self.stream.has_log and not has_all_changes:
            self._replay_until = self.stream.position
        self._own_epochs.add(epoch)

    def _check_room(self, election: Election, record: Record) -> None:
        """Hold back new writes if an election has found the ring full.

        Raises Superseded if writes are in flight already, unless only the log has changes that were acknowledged.
        """
        stream = self.stream
        stream.is_full = is_full(election.statuses.values(), record)
        is_stuck = stream.is_full and stream.has_unacknowledged
        must_replay = stream.flushed < self._replay_until
        if is_stuck and not must_replay and not record.is_deleted:
            log.warning("the ring has no room for a disk's writes", group=self.group)
            raise Superseded("the ring is full")

    def _require_write_lock(self, start: Start) -> None:
        """Raise Superseded if this writer had the write lock, and has lost it other than by its own change."""
        has_lost_lock = self._has_write_lock and start.record.write_lock != self.write_lock
        if has_lost_lock and start.record != self._proposed:
            log.warning("another host has taken a disk", group=self.group)
            raise Superseded("another host has taken the disk")

    def _first_record(self, start: Start) -> Record:
        """Return the record with which the new epoch begins: the source's, but deleted or with checksums if wanted.

        A deletion takes effect with the election, so it does not wait for a repair that a full disk would stop.
        """
        if self._wanted_change is not None:
            with suppress(HypervisorError):
                record = self._wanted_change(start.record)
                if record.is_deleted and record != start.record:
                    self._proposed = replace(record, version=start.record.version + 1)
                    return self._proposed
        if self._lacks_checksums(start.record):
            record = replace(start.record, checksums=True)
            # The change that was on its way counts as stored if it is this record's predecessor.
            if start.record == self._proposed:
                self._proposed = record
            return record
        return start.record

    async def _serve(self, links: Links) -> None:
        """Serve one established epoch until it ends: resume the stream, repair learners, scrub, and look for copies."""
        began_s = trio.current_time()
        # Reads go to the first copy, so a local one comes first.
        current = sorted(links.voting, key=lambda link: not self._context.is_local(link.store))
        learners = [link for link in links.alive if link not in current and link.store in self.record.stores]
        unused = [link for link in links.all if link not in current and link not in learners]
        for link in unused:
            links.drop(link)
        not_current = set(self.record.stores) - {link.store for link in current}
        self._failures.slow &= not_current

        ranks = dict.fromkeys(current, Rank.BEST) | dict.fromkeys(learners, Rank.OLDER)
        repair = self._new_repair(self.record, self._context.turn)
        party = Participants(Purpose.SCRUB, ranks, self.record.members)
        self._scrubbing = repair, party
        if not self._is_ending:
            self.stream.resume(current, learners, self.record.layout.files)
        progress = {link.store: self.progress.get(link.store, 0.0) for link in learners}
        self._publish_progress("", **progress)
        self._context.changed()
        self.changed.notify()

        jobs = (
            partial(self._maintain_members, links, repair, party, learners),
            partial(self.scrubber.run, repair, party),
            partial(self._await_room, links),
        )
        try:
            async with trio.open_nursery() as nursery:
                for job in jobs:
                    nursery.start_soon(self._end_epoch_on_failure, job)
                nursery.start_soon(self._probe_missing_copies, links)
                await self.changed.until(lambda: self._is_ending)
                nursery.cancel_scope.cancel()
        finally:
            self.stream.pause()
            self.copied_bytes += repair.copied_bytes

        for link in current:
            if link.failure and not link.is_refused:
                log.warning("a copy of a disk is left out", group=self.group, store=link.store, reason=link.failure)
        for link in self._slow_learners(links):
            link.fail(SLOW)
        await self._await_answers(links, current)
        if trio.current_time() - began_s > _YIELD_S[1]:
            self._yield_backoff.reset()

    async def _await_answers(self, links: Links, current: list[Link]) -> None:
        """Let the copies answer an ended epoch's requests. They are then equal, and the next election compares nothing."""
        has_failure = any(link.failure for link in current)
        awaited = current if has_failure else links.all

        def is_over() -> bool:
            """Tell whether all awaited copies have answered, or too few are left for their answers to matter."""
            working = [link.store for link in current if not link.failure]
            if not has_quorum(working, self.record):
                return True
            return not any(link.waiting for link in awaited if not link.failure)

        # After a failure the guest has waited already. The failed copy may be back before a silent one answers.
        with trio.move_on_after(LAG_S_MAX if has_failure else math.inf):
            await links.changed.until(is_over)

    def _end_epoch(self) -> None:
        """Ask for the epoch to end, so that a new election follows."""
        self._is_ending = True
        self.changed.notify()

    # -------------------------------------------------------------------------------------------------- within an epoch

    async def _probe_missing_copies(self, links: Links) -> None:
        """Greet the missing copies every PROBE_S, and end the epoch when one answers. Runs until cancelled."""

        def missing() -> list[str]:
            """Return the record's stores to which no link is alive."""
            connected = {link.store for link in links.alive}
            return sorted(set(self.record.stores) - connected)

        while True:
            await self.changed.until(missing)
            failed_learners = [link for link in links.all if link.failure and link not in links.voting]
            for link in failed_learners:
                links.drop(link)
            await trio.sleep(PROBE_S)
            for store in missing():
                if self._failures.is_backing_off(store):
                    continue
                found = await links.greet(store)
                if found is not None:
                    link, _ = found
                    link.fail("it has answered")
                    self._end_epoch()

    async def _end_epoch_on_failure(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`, and end the epoch if it raises LinkFailed."""
        try:
            await work()
        except LinkFailed:
            self._end_epoch()

    async def _await_room(self, links: Links) -> None:
        """While the ring is full, keep asking the current copies. Let writes go on when a majority has room again."""
        while self.stream.is_full:
            await trio.sleep(_ROOM_S)
            statuses = []
            for link in links.voting:
                (answer,) = self._ask_all([link], HELLO, pack(self._hello(link.store)))
                statuses.append(unpack(await answer.get(), Status))
            self.stream.is_full = is_full(statuses, self.record)
        self.stream.changed.notify()

    async def _maintain_members(self, links: Links, repair: Repair, party: Participants, learners: list[Link]) -> None:
        """Finish a replacement that is ready. Then repair one learner, and end the epoch so that it can join."""
        slow = self._failures.slow
        self._is_working = True
        try:
            record = next_members(self.record, self.current)
            if record != self.record:
                await self._replace_member(links)
            if self.record != self.record.with_caught_up(self.current):
                await self.change(lambda record: record.with_caught_up(self.current))
            by_priority = sorted(learners, key=lambda link: (link.store in slow, link.store not in record.members))
            for learner in by_priority:
                if await self._catch_up(repair, replace(party, purpose=Purpose.CATCH_UP, target=learner)):
                    self._end_epoch()
                    return
        finally:
            self._is_working = False

    async def _replace_member(self, links: Links) -> None:
        """Add the incoming member to the record, and then drop the outgoing one.

        Both steps follow each other at once, so that the time with four members is short.
        """

        def next_step(record: Record) -> Record:
            is_same_epoch = links is self._links
            return next_members(record, self.current) if is_same_epoch else record

        for _ in range(2):
            await self.change(next_step)

    async def _catch_up(self, repair: Repair, party: Participants) -> bool:
        """Repair the learner `party.target`, and wait until it is fast enough. Return False if it has failed."""
        learner = party.target
        assert learner is not None
        problem = ""
        others = {store: done for store, done in self.progress.items() if store != learner.store}
        try:
            keys = await differing_regions(party.source, learner, self.record.layout.files)
            for index, key in enumerate(keys):
                self._publish_progress("", **others, **{learner.store: index / len(keys)})
                await repair.repair_region(party, key)
                self.changed.notify()  # the scrubber reports what it has found
            async for _ in polls(math.inf, _TRIAL_S):
                if learner.store not in self._failures.slow or await self._is_fast(party, learner):
                    break
            self._failures.slow.discard(learner.store)
            return True
        except Unreadable as error:
            problem = str(error)
            learner.fail(problem)
        except LinkFailed:
            if not learner.failure:
                raise
        self._publish_progress(problem, **others)
        return False

    async def _is_fast(self, party: Participants, learner: Link) -> bool:
        """Tell whether a learner keeps up with the current copies in a few flushes."""
        links = [link for link, rank in party.ranks.items() if rank is Rank.BEST or link is learner]
        for _ in range(SLOW_FLUSHES):
            await trio.sleep(TICK_S)
            sent_s = trio.current_time()
            answers = dict(zip(links, self._ask_all(links, FLUSH), strict=True))
            for answer in answers.values():
                await answer.get()
            took_s = {link.store: answer.arrived_s - sent_s for link, answer in answers.items()}
            if straggler(took_s) == learner.store:
                return False
        return True
