"""One controller's side of the replicated database: standing by, taking over, and copying its changes to the store.

Problem: a second copy of a SQLite file is a second truth. Two controllers with different records would book the same
memory twice and undo each other's work in the pools.

Idea: before a controller writes the head, it notes the head's random token beside its database. It is active while the
stored token is one of its own. That holds after a crash, and fails for a machine that was replaced, for an old copy of
the folder, and for one of two clones. Whoever takes over first installs the stored database. No clocks are compared: a
lease has run out when neither head nor heartbeat has changed for its length.

With automatic failover a copy is usually one entry in the journal. The holder writes the entry and then reads the head.
Its successor writes the head and then reads the journal. So either the copy fails, or the successor has it.
See docs/decisions/the-database-follows-a-lease.md.

Invariants:
- Every later controller has what was committed before a `copy` that succeeded.
- Blocks are written only right after a successful write of the head. An earlier write of unknown outcome, which may list
  the same slots, can then no longer come into force.
- With automatic failover `deadline_s` passes before any standby takes over.
- A controller starts only after a majority has shown it the head, or on an operator's word.
- A database that was never replicated, or was restored, is set aside only on an operator's word, or after the crash of
  a holder with a journal that this controller has seen at work.
- Where the store has no copy, a standby continues with its own database, or with none, only on an operator's word.
"""

from __future__ import annotations

import fcntl
import json
import math
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Final

import structlog
import trio

from proxy.store.model import PreconditionFailed, StoreError, Unavailable
from ringstead.control_data.held_tasks import TAKEN_OVER, end_leases, hold_tasks
from ringstead.control_data.journal import PAGES_MAX
from ringstead.control_data.snapshots import Snapshots
from ringstead.control_data.sqlite_file import SqliteFile, sync_file, write_whole
from ringstead.control_data.stored_database import (
    BLOCK_BYTES,
    Block,
    Head,
    StoredDatabase,
    batches,
    blocks_with,
    for_each,
)
from ringstead.errors import RingsteadError

log = structlog.get_logger("ringstead.controller")

RENEW_SHARE: Final = 0.2
STOP_SHARE: Final = 0.75
"""A share of the lease. The rest is for calls to the pools that are under way."""
YIELD_SHARE: Final = 0.5
"""A share of the lease. A controller that has stepped down gives the others this long to take over."""
TOKEN_AGE_S_MAX: Final = 5.0
"""While the journal grows the head gets a new token this often, so that an old copy of the folder does not own it."""
IDLE_TOKEN_AGE_S_MAX: Final = 30.0
"""A token's age while idle. A controller whose own disk is full or broken fails at that, and gives way."""
TOKENS_KEPT: Final = 8
LOCK_RETRY_S: Final = 0.05


class Replaced(RingsteadError):
    """Another controller is active now. This one must stop."""


class NoCopy(RingsteadError):
    """The store has no database for a standby to continue with. The operator must choose."""


@dataclass(frozen=True, slots=True)
class Marker:
    """What a controller notes beside its database."""

    tokens: tuple[str, ...] = ()
    """The tokens of the last heads that it tried to write."""
    standby: bool = False
    """It has seen the head of another."""
    restored: bool = False
    """The database is from a backup, and not in the store yet."""
    stepped_down: bool = False
    """The operator wants another controller to be active."""

    def owns(self, head: Head | None) -> bool:
        """Whether the database beside it is at least as new as the stored one."""
        return head is None or head.token in self.tokens


def marker_path(database: Path) -> Path:
    return database.with_name(f"{database.name}.replica")


def read_marker(database: Path) -> Marker:
    """The marker of that database. A damaged one owns nothing."""
    try:
        values = json.loads(marker_path(database).read_bytes())
        tokens, standby = tuple(values["tokens"]), bool(values["standby"])
        return Marker(tokens, standby, bool(values.get("restored")), bool(values.get("stepped_down")))
    except FileNotFoundError:
        return Marker()
    except (ValueError, KeyError, TypeError):
        return Marker(standby=True)


def write_marker(database: Path, marker: Marker) -> None:
    """Replace it durably. Blocks. Raises OSError."""
    write_whole(marker_path(database), json.dumps(asdict(marker)).encode())


@dataclass(frozen=True, slots=True)
class _JournalEnd:
    """The place of the journal's next entry."""

    journal_id: int
    index: int


class Replication:
    """The steps; the service repeats them. They raise StoreError, RingsteadError and OSError."""

    def __init__(
        self,
        file: SqliteFile,
        stored: StoredDatabase,
        *,
        name: str,
        lease_s: float,
        automatic: bool,
        shares_file: bool = True,
        now_s: Callable[[], float] = trio.current_time,
        random_bytes: Callable[[int], bytes] = os.urandom,
        may_journal: Callable[[], bool] = lambda: False,
    ) -> None:
        self.file = file
        self.name = name
        self.lease_s = lease_s
        self.automatic = automatic
        self.shares_file = shares_file
        """Whether another controller may have the file open."""
        self.seen: Head | None = None
        """The head as it was last read or written."""
        self.heartbeat = 0
        """The highest that was read for that head."""
        self.journaling = False
        """Whether commits must wait for `copy`. It begins when the cluster's data format allows it, and never ends."""
        self.follows_crash = False
        """Whether the last database that was fetched is of a holder that had not released its lease."""
        self._may_journal = may_journal
        self._snapshots = Snapshots(file, BLOCK_BYTES)
        self._end: _JournalEnd | None = None
        self._claim: Head | None = None
        """The head by which this process has fenced the last holder."""
        self._new_token_s = math.inf
        self._keeps_local = False
        self._stored = stored
        self._now_s = now_s
        self._random_bytes = random_bytes
        self._seen_s = self._copied_s = self._progress_s = now_s()
        self._seen_changing = False
        self._renewed_s = -math.inf
        self._copied_version: int | None = None

    @property
    def deadline_s(self) -> float:
        """The time when the controller must stop, unless the lease is renewed."""
        return self._renewed_s + STOP_SHARE * self.lease_s if self.automatic else math.inf

    @property
    def has_lease(self) -> bool:
        """Whether the deadline is still ahead."""
        return self._now_s() < self.deadline_s

    @property
    def has_own_records(self) -> bool:
        """Whether this machine's database has records that were never in the store."""
        marker = read_marker(self.file.path)
        return self.file.exists and (marker.restored or not marker.tokens)

    @property
    def lag_s(self) -> float:
        """All that was committed longer ago than this is in the store; counted from the start until the first copy."""
        return self._now_s() - self._copied_s

    @property
    def stalled_s(self) -> float:
        """The seconds since a copy last ended or stored a block. A large image takes minutes."""
        return self._now_s() - max(self._copied_s, self._progress_s)

    @property
    def holder_overdue(self) -> bool:
        """Whether an automatic holder was silent for so long that it must have ended itself."""
        head = self.seen
        return head is not None and head.automatic and 0 < STOP_SHARE * head.lease_s <= self._now_s() - self._seen_s

    @property
    def expired(self) -> bool:
        """Whether the holder has stopped, or was silent for a whole lease."""
        return self.seen is not None and self._now_s() - self._seen_s >= self.seen.lease_s

    @property
    def holder_seen_alive(self) -> bool:
        """Whether the head was seen to change within its lease. A head that was only just found may be years old."""
        return self._seen_changing and not self.expired

    @property
    def may_start_without_store(self) -> bool:
        """Whether it can be promoted while the store is down: the store's nodes may be servers that it has to start."""
        return not self.automatic and not read_marker(self.file.path).standby and self.file.exists

    @property
    def no_copy_text(self) -> str:
        """Why a standby cannot simply take over, and what to do; empty if the store was last seen with a copy."""
        if self.seen is not None and self.seen.blocks:
            return ""
        holder = self.seen.holder if self.seen else "the controller that was active"
        local = "this machine's database, which may be older" if self.file.exists else "an empty database"
        return (
            f"the store has no copy of the database. Start {holder} again; if it is gone for good, restore a backup "
            f"here, or run `ringstead controller promote --keep-local` to go on with {local}"
        )

    async def activate(self, *, promoted: bool = False, keep_local: bool = False) -> bool:
        """Become the active controller if this one may. Raises NoCopy too.

        `promoted`: an operator says that a silent holder is gone. `keep_local`: and that this machine's database counts;
        if neither this machine nor the store has one, the controller starts empty.
        """
        async with self._locked():
            marker, asked_s = read_marker(self.file.path), self._now_s()
            self._end = self._copied_version = None
            self._keeps_local = keep_local
            self._snapshots = Snapshots(self.file, BLOCK_BYTES)
            try:
                head = await self._read()
                if head is not None and (heartbeat := await self._stored.heartbeat(head)) > self.heartbeat:
                    self._seen_changing |= self.heartbeat > 0 or self._seen_s < asked_s
                    self.heartbeat, self._seen_s = heartbeat, self._now_s()
            except StoreError:
                # Only the operator knows that no other controller took over while this one was off.
                if not (promoted and keep_local and self.may_start_without_store):
                    raise
                log.warning("this controller starts without the store, on the operator's word")
                return True
            if keep_local and head is not None and head.blocks and not self.file.exists:
                raise RingsteadError(f"there is no database at {self.file.path} to keep")
            if head is not None and not marker.owns(head):
                await self._note(replace(marker, standby=True))
                if not self._may_take_over(head, marker, max(0.0, asked_s - self._seen_s), promoted):
                    return False
                previous = head.holder
                if head.lease_s and head.has_heartbeat and previous != self.name:
                    head = replace(head, failed_over=(previous, self._stored.now_us() // 1_000_000))
                if not keep_local:
                    self._require_copy()
                    head = await self._install(head)
                await self._write(self._with_new_term(head))
                log.warning("this controller takes over", previous=previous)
            elif head is None and marker.standby and not (promoted and keep_local):
                if promoted:
                    self._require_copy()
                return False  # the store has lost the copy, and another machine has newer records
            else:
                if head is not None and (
                    not self.file.exists or (self._may_be_behind(head, marker) and not keep_local)
                ):
                    head = await self._install(head)
                try:
                    await self._write(self._with_new_term(head) if head and self.journaling else head)
                except StoreError as error:  # a full store must not keep anybody from deleting images and backups
                    if self.automatic or marker.standby or not self.file.exists or (head and head.complete):
                        raise
                    if head is None and not promoted:
                        raise  # without a head in the store, a second controller would start too
                    # If the head is unchanged, only a failed write stands in the way, and no other controller.
                    if isinstance(error, PreconditionFailed) and (error.racing or await self._read() != head):
                        raise
            self._copied_s = self._now_s()
            return True

    def _may_be_behind(self, head: Head, marker: Marker) -> bool:
        """Whether the local database may lack commits that the store has.

        After a crash, SQLite silently drops the commits behind a damaged part of its log.
        """
        has_crashed = self.automatic and head.complete and head.lease_s > 0
        return has_crashed and not marker.restored and not self.shares_file

    def _may_take_over(self, head: Head, marker: Marker, silent_s: float, promoted: bool) -> bool:
        if head == self._claim:
            return True
        if promoted:
            return silent_s >= head.lease_s
        has_crashed = head.complete and self._seen_changing and head.lease_s > 0
        unasked = self.automatic and head.automatic and bool(head.blocks) and (has_crashed or not self.has_own_records)
        return unasked and silent_s >= head.lease_s + marker.stepped_down * YIELD_SHARE * self.lease_s

    async def copy(self, *, release: bool = False) -> None:
        """Store what has changed, and `release` the lease. Without a journal it also renews it. Raises Replaced too."""
        async with self._locked():
            started_s = self._now_s()
            version = await trio.to_thread.run_sync(self.file.version)
            changed = version != self._copied_version
            if self.journaling:
                changed = self._end is None or (changed and not await self._append(self._end))
            if changed or release or (started_s >= self._new_token_s if self.journaling else self._renewal_due()):
                head = await self._write(await self._own_head())
                if changed or not head.blocks:
                    head = await self._upload(head)
                if release:
                    await self._write(head, release=True)
            self._copied_version = version
            self._copied_s = started_s

    async def renew(self) -> None:
        """Renew the lease by a heartbeat, if there is a journal. It may run beside `copy`. Raises Replaced too."""
        started_s = self._now_s()
        if self.journaling and (head := await self._own_head()) and head.has_heartbeat:
            await self._stored.write_heartbeat(head)
            if self.has_lease:  # otherwise a standby may have decided already
                self._renewed_s = max(self._renewed_s, started_s)

    async def step_down(self, *, undo: bool = False) -> None:
        """Let the other controllers take over first, from now on."""
        async with self._locked():
            await self._note(replace(read_marker(self.file.path), stepped_down=not undo))

    def disown(self) -> None:
        """Give up the right to continue with this machine's database, if the store has all that counts. Blocks."""
        head, marker = self.seen, read_marker(self.file.path)
        if self.automatic and head and (head.complete or not head.lease_s) and not marker.restored:
            write_marker(self.file.path, replace(marker, tokens=(self._random_bytes(16).hex(),), standby=True))

    async def _append(self, end: _JournalEnd) -> bool:
        """Store the new commits in the journal; False if that takes a new image."""
        self._end = None
        if (changes := await trio.to_thread.run_sync(self._snapshots.changes, PAGES_MAX)) is None:
            return False
        if changes.pages:
            if not (await self._stored.journal.append(end.journal_id, end.index, changes) and await self._counts(end)):
                return False
            end = _JournalEnd(end.journal_id, end.index + 1)
            self._new_token_s = min(self._new_token_s, self._now_s() + TOKEN_AGE_S_MAX)
        self._end = end
        return True

    async def _counts(self, end: _JournalEnd) -> bool:
        """Whether every successor will read what the journal has by now."""
        head = await self._own_head()
        return head is not None and head.journal_id == end.journal_id

    async def _upload(self, head: Head) -> Head:
        """Store an image, and begin a new journal. `head` was just written."""
        self._end = None
        journal_id = head.timestamp if self.journaling else 0
        old = head.blocks
        try:
            new = blocks_with(await trio.to_thread.run_sync(self._snapshots.begin_image), self._reusable(head))
            changed = [block for block, before in zip_longest(new, old) if block and block != before]
            for batch in batches(changed):
                if not await self._write_blocks(batch) and journal_id:
                    raise Unavailable("too few devices answer to store the scheduler's database")
                head = await self._note_progress(head)
        finally:
            self._snapshots.end()
        head = await self._write(replace(head, blocks=new, journal_id=journal_id, complete=bool(journal_id)))
        await self._note(replace(read_marker(self.file.path), restored=False))
        self._end = _JournalEnd(journal_id, 0) if journal_id else None
        self._keeps_local = False
        replaced = [old[block.number] for block in changed if block.number < len(old)]
        for batch in batches([*(block for block in replaced if block.term != head.term), *old[len(new) :]]):
            await self._stored.discard(batch)
            head = await self._note_progress(head)
        return head

    def _reusable(self, head: Head) -> Head:
        """The head without its digests if the database was restored or kept: the store may have lost equal blocks."""
        if not (self._keeps_local or read_marker(self.file.path).restored):
            return head
        return replace(head, blocks=tuple(block._replace(digest=b"") for block in head.blocks))

    async def _write_blocks(self, blocks: Sequence[Block]) -> bool:
        """Store blocks of the image that was begun. Returns whether a majority of their primaries has each."""
        pieces = await trio.to_thread.run_sync(self._snapshots.blocks, [block.number for block in blocks])
        piece_of = dict(zip(blocks, pieces, strict=True))
        return all(await for_each(lambda block: self._stored.write_piece(block, piece_of[block]), blocks))

    async def _note_progress(self, head: Head) -> Head:
        """Keep the lease during a long copy. Returns the head as it is afterwards."""
        self._progress_s = self._now_s()
        return await self._write(head) if self._renewal_due() else head

    def _require_copy(self) -> None:
        if text := self.no_copy_text:
            raise NoCopy(text)

    async def _install(self, head: Head) -> Head:
        """Replace this machine's database by the stored one. Returns the head as it is afterwards."""
        if not head.blocks:
            return head
        self.follows_crash = head.lease_s > 0
        with self.file.draft("fetched") as image:
            head = await self._fetch(head, image)
            if not self.file.exists:
                await self._next_token(head)  # a crash must not leave what looks like records of its own
            routine = head.complete and not self.has_own_records
            kept = await trio.to_thread.run_sync(partial(self.file.install_file, image, routine=routine))
        await self._next_token(head)  # from now on this is a replicated database
        await self._note(replace(read_marker(self.file.path), restored=False))
        log.info("the database was fetched from the store", previous_kept_in=str(kept or ""))
        return head

    async def _fetch(self, head: Head, image: Path) -> Head:
        """Write the stored database to a file, as a successor needs it. Returns the head as it is afterwards."""
        may_lack_changes, has_stopped = bool(head.lease_s) and not head.complete, head.automatic
        await trio.to_thread.run_sync(self.file.copy_file_to, image)  # its unchanged blocks need not be fetched
        with image.open("r+b") as file:
            await self._stored.fetch_blocks(head, file)
            await trio.to_thread.run_sync(sync_file, image)  # this takes long, so before the lease begins
            if head.journal_id:
                head = await self._fence(head)
                await self._stored.journal.replay(head.journal_id, file, partial(self._stored.write_heartbeat, head))
        if may_lack_changes:
            await trio.to_thread.run_sync(hold_tasks, image, TAKEN_OVER)
        if has_stopped:
            await trio.to_thread.run_sync(end_leases, image)
        return head

    async def _fence(self, head: Head) -> Head:
        """Write a head that no marker owns: the last holder's copies fail, and this machine's old file does not count."""
        if self._claim is None or head != self._claim:
            claim = replace(head, token=self._random_bytes(16).hex(), holder=self.name, lease_s=self.lease_s)
            self._claim = self._with_new_term(claim)
            head = await self._stored.write_head(self._claim)
        return head

    def _with_new_term(self, head: Head) -> Head:
        return replace(head, term=self._random_bytes(8).hex())

    def _renewal_due(self) -> bool:
        return self._now_s() - self._renewed_s >= RENEW_SHARE * self.lease_s

    async def _read(self) -> Head | None:
        head = await self._stored.head()
        if head != self.seen:
            self._seen_changing = self.seen is not None
            self.seen, self.heartbeat, self._seen_s = head, 0, self._now_s()
        if self.automatic and not self.journaling:
            self.journaling = bool(head and head.has_heartbeat) or self._may_journal()
        return head

    async def _own_head(self) -> Head | None:
        head, marker = await self._read(), read_marker(self.file.path)
        if head is not None and not marker.owns(head):
            await self._note(replace(marker, standby=True))
            raise Replaced(f"{head.holder} has taken over; this controller stands by from its next start")
        if head is None:
            self._end = None
        return head

    async def _write(self, head: Head | None, *, release: bool = False) -> Head:
        head, started_s = head or Head(self._random_bytes(8).hex()), self._now_s()
        token, lease_s = await self._next_token(head), 0.0 if release else self.lease_s
        head = replace(head, token=token, holder=self.name, lease_s=lease_s, automatic=self.automatic)
        head = replace(head, has_heartbeat=self.journaling, complete=head.complete and self.journaling)
        # Also if the write fails: a lock on the head must not hold up the journal.
        self._new_token_s = started_s + IDLE_TOKEN_AGE_S_MAX
        head = await self._stored.write_head(head)
        self.seen, self._seen_s, self._renewed_s = head, self._now_s(), max(self._renewed_s, started_s)
        await self._note(replace(read_marker(self.file.path), standby=False))
        return head

    async def _next_token(self, head: Head) -> str:
        """A new token, noted durably. That of a failed write is used again, so that failures push none out."""
        marker = read_marker(self.file.path)
        if head.token in marker.tokens[:-1]:
            return marker.tokens[-1]
        token = self._random_bytes(16).hex()
        await self._note(replace(marker, tokens=(*marker.tokens, token)[-TOKENS_KEPT:]))
        return token

    async def _note(self, marker: Marker) -> None:
        if marker != read_marker(self.file.path):
            await trio.to_thread.run_sync(write_marker, self.file.path, marker)

    @asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        """Controllers that share one file count as one, and take turns."""
        self.file.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        folder = os.open(self.file.path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            while True:
                try:
                    fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    await trio.sleep(LOCK_RETRY_S)
            yield
        finally:
            os.close(folder)
