"""One controller's side of the replicated database: standing by, taking over, and copying its changes to the store.

Problem: a second copy of a SQLite file is a second truth. Two controllers with different records would book the same
memory twice and undo each other's work in the pools.

Idea: before a controller writes the head, it notes the head's random token beside its database. It is active while the
stored token is one of its own. That holds after a crash, and fails for a machine that was replaced, for an old copy of
the folder, and for one of two clones. Whoever takes over first installs the stored database. No clocks are compared: a
lease has run out when the head has not changed for its length. See docs/decisions/the-database-follows-a-lease.md.

Invariants:
- Blocks are written only right after a successful write of the head. An earlier write of unknown outcome, which may list
  the same slots, can then no longer come into force.
- With automatic failover `deadline_s` passes before any standby takes over.
- A controller starts only after a majority has shown it the head, or on an operator's word.
- A database that was never replicated is replaced only on an operator's word.
- Where the store has no copy, a standby continues with its own database, or with none, only on an operator's word.
"""

from __future__ import annotations

import fcntl
import json
import math
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from proxy.store.model import PreconditionFailed, StoreError
from ringstead.control_data.held_tasks import TAKEN_OVER, with_tasks_held
from ringstead.control_data.sqlite_file import SqliteFile, write_whole
from ringstead.control_data.stored_database import Head, StoredDatabase, blocks_of
from ringstead.errors import RingsteadError

log = structlog.get_logger("ringstead.controller")

RENEW_SHARE: Final = 0.2
STOP_SHARE: Final = 0.75
"""Of the lease. The rest is for calls to the pools that are under way."""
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
    """Of the last heads that it tried to write."""
    standby: bool = False
    """It has seen the head of another."""

    def owns(self, head: Head | None) -> bool:
        """Whether the database beside it is at least as new as the stored one."""
        return head is None or head.token in self.tokens


def marker_path(database: Path) -> Path:
    """Where the marker of that database is."""
    return database.with_name(f"{database.name}.replica")


def read_marker(database: Path) -> Marker:
    """The marker of that database. A damaged one owns nothing."""
    try:
        values = json.loads(marker_path(database).read_bytes())
        return Marker(tuple(values["tokens"]), bool(values["standby"]))
    except FileNotFoundError:
        return Marker()
    except (ValueError, KeyError, TypeError):
        return Marker(standby=True)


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
        now_s: Callable[[], float] = trio.current_time,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self.file = file
        self.name = name
        self.lease_s = lease_s
        self.automatic = automatic
        self.seen: Head | None = None
        """The head as it was last read."""
        self._stored = stored
        self._now_s = now_s
        self._random_bytes = random_bytes
        self._seen_s = self._copied_s = now_s()
        self._seen_changing = False
        self._renewed_s = -math.inf
        self._copied_version: int | None = None

    @property
    def deadline_s(self) -> float:
        """When the controller must stop, unless the lease is renewed."""
        return self._renewed_s + STOP_SHARE * self.lease_s if self.automatic else math.inf

    @property
    def lag_s(self) -> float:
        """All that was committed longer ago than this is in the store; counted from the start until the first copy."""
        return self._now_s() - self._copied_s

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
            marker = read_marker(self.file.path)
            try:
                head = await self._read()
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
                unreplicated = self.file.exists and not marker.tokens
                unasked = self.automatic and head.automatic and bool(head.blocks) and not unreplicated
                if not (self.expired and (promoted or unasked)):
                    return False
                if not keep_local:
                    self._require_copy()
                    await self._install(head)
                await self._write(replace(head, term=self._random_bytes(8).hex()))
                log.warning("this controller takes over", previous=head.holder)
            elif head is None and marker.standby and not (promoted and keep_local):
                if promoted:
                    self._require_copy()
                return False  # the store has lost the copy, and another machine has newer records
            else:
                if head is not None and not self.file.exists:
                    await self._install(head)
                try:
                    await self._write(head)
                except StoreError as error:  # a full store must not keep anybody from deleting images and backups
                    if self.automatic or marker.standby or not self.file.exists:
                        raise
                    if head is None and not promoted:
                        raise  # without a head in the store, a second controller would start too
                    # If the head is unchanged, only a failed write stands in the way, and no other controller.
                    if isinstance(error, PreconditionFailed) and (error.racing or await self._read() != head):
                        raise
            self._copied_s = self._now_s()
            return True

    async def copy(self, *, release: bool = False) -> None:
        """Store what has changed, and renew the lease or `release` it. Raises Replaced too."""
        async with self._locked():
            started_s = self._now_s()
            version = await trio.to_thread.run_sync(self.file.version)
            changed = version != self._copied_version
            if changed or release or self._renewal_due():
                head, marker = await self._read(), read_marker(self.file.path)
                if head is not None and not marker.owns(head):
                    await self._note(replace(marker, standby=True))
                    raise Replaced(f"{head.holder} has taken over; this controller stands by from its next start")
                head = await self._write(head)
                if changed or not head.blocks:
                    head = await self._upload(head)
                if release:
                    await self._write(head, release=True)
            self._copied_version, self._copied_s = version, started_s

    async def _upload(self, head: Head) -> Head:
        image = await trio.to_thread.run_sync(self.file.image)
        old, new = set(head.blocks), await trio.to_thread.run_sync(blocks_of, image, head)
        for block in new:
            if block not in old:
                await self._stored.write_block(block, image)
                if self._renewal_due():
                    head = await self._write(head)
        head = await self._write(replace(head, blocks=new))
        await self._stored.discard([block for block in old.difference(new) if block.term != head.term])
        return head

    def _require_copy(self) -> None:
        if text := self.no_copy_text:
            raise NoCopy(text)

    async def _install(self, head: Head) -> None:
        if head.blocks:
            self._copied_version = None
            image = await self._stored.image(head)
            if head.lease_s:  # its holder did not stop in order, so the last changes may be missing
                image = await trio.to_thread.run_sync(with_tasks_held, image, TAKEN_OVER)
            kept = await trio.to_thread.run_sync(self.file.install, image)
            await self._next_token(head)  # from now on this is a replicated database
            log.info("the database was fetched from the store", previous_kept_in=str(kept or ""))

    def _renewal_due(self) -> bool:
        return self._now_s() - self._renewed_s >= RENEW_SHARE * self.lease_s

    async def _read(self) -> Head | None:
        head = await self._stored.head()
        if head != self.seen:
            self._seen_changing = self.seen is not None
            self.seen, self._seen_s = head, self._now_s()
        return head

    async def _write(self, head: Head | None, *, release: bool = False) -> Head:
        head, started_s = head or Head(self._random_bytes(8).hex()), self._now_s()
        token, lease_s = await self._next_token(head), 0.0 if release else self.lease_s
        head = replace(head, token=token, holder=self.name, lease_s=lease_s, automatic=self.automatic)
        head = await self._stored.write_head(head)
        self._renewed_s = started_s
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
            await trio.to_thread.run_sync(write_whole, marker_path(self.file.path), json.dumps(asdict(marker)).encode())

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
