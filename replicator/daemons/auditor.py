"""The auditor: reads everything on this machine's devices again and again, and sees that what is wrong is mended.

Problem: disks return wrong bytes, and what nobody reads rots until the last good replica is gone. A proxy that dies between
the two writes of a PUT leaves an object that no listing shows. Both are found only by looking at everything, and looking
at everything must not take the disks from the clients.

Idea: a scrub for each device goes through it in the order of hashes, at a pace in entries and bytes a second, remembers
where it is, and begins anew some time after it began the last time. Each value of the index is held against its record
(storage_node.device.reads.audit), each large object and fragment is read whole. What is rotten goes to Repairer.

What a read found rotten meanwhile is in the device's suspects file; that is looked at every second, before anything else.
What could not be mended is tried again, less and less often.

What a client wrote before it was gone is in a file of the same kind: each of these objects is looked up in its listing
within seconds, by each node that holds it.

Objects and their rows: the device that is an object's first primary looks whether a row lists it. If a majority of the
container's replicas says that none does, and the object is older than a PUT can take, `relist` is asked to write it; it is
the store's own code, which reads object and container by majority and knows what a row says. A row that is a later deletion
counts as a row. A row that shows what a tombstone says is deleted is mended in the same way. Nothing is removed from a
listing because there is no object, nor an object because a listing lacks it. The one exception is what a deleted container
left: `relist` decides that (proxy.removal.orphans). Other rows depend on all versions of an object together:
`relist_versions` checks those, once for each object in a page. It also checks an object under a later deletion, which
may be a null version that should be listed.

Records whose body is gone are found by a walk of their own (body_audit.py).

Invariants: no entry or row is removed for want of anything; memory is bounded (UNMENDED_MAX).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import structlog
import trio

from replicator.comparing.listing import gather
from replicator.copying.repair import Repairer, RepairOutcome, ReplaceFragment
from replicator.daemons.audit_position import AuditPosition, load_position, save_position
from replicator.daemons.body_audit import BodyAudit, IsGone
from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace
from replicator.peers import Peer, Peers
from replicator.throttle import Throttle
from ring.versions import SHARED_BYTES, VERSIONS_MARK
from ringstead_common.waiting import backoff_s
from storage_node.device.files.suspects import WRITES_NAME, forget_suspects, has_last_writes, take_suspects
from storage_node.device.reads.audit import Audited, AuditEntries, AuditRows, Finding
from storage_node.fragments import is_fragment
from storage_node.polling import next_poll
from storage_node.timestamp import FUTURE_US, microseconds, wall_clock_us
from storage_node.wire.operations import (
    HASH_BYTES,
    Found,
    FoundEntries,
    FoundRows,
    GetObject,
    ListedEntry,
    ListEntries,
    ListRows,
    ObjectEntry,
    Row,
    Space,
)

PAGE: Final = 64
PAGE_BYTES: Final = 1024 * 1024
ROWS_PAGE: Final = 500
SUSPECTS_POLL_S: Final = 1.0
LAST_WRITES_SETTLE_S: Final = 5.0
"""A client whose connection was lost may be there all the same, and about to write the rows itself."""
SAVE_S: Final = 10.0
RETRY_FIRST_S: Final = 5.0
RETRY_MAX_S: Final = 600.0
UNMENDED_MAX: Final = 10_000
"""More than so many are not remembered: the next pass finds them again."""
MIB: Final = 1024 * 1024

Relist = Callable[[bytes], Awaitable[bool]]
"""Given an object's key: let its container's listing say what is so. True if that was done, False if it can't be."""

log = structlog.get_logger("replicator.daemons.auditor")


@dataclass(frozen=True)
class AuditorSettings:
    entries_per_s: float = 2_000.0
    """Objects, tombstones, rows and catalogs looked at, over all devices."""
    bytes_per_s: float = 32.0 * MIB
    """Read, over all devices."""
    interval_s: float = 7 * 86_400.0
    """From the beginning of one pass over a device to that of the next."""
    unlisted_s: float = 300.0
    """An object without a row is not looked at before it is so old: its row may be on its way."""


class AuditorStatistics(NamedTuple):
    """What an auditor has done since it started, and what waits."""

    backlog: int
    """Things known to be rotten and not mended, and devices of this machine that can't be read at all."""
    oldest_s: float
    """How long the oldest of them has been known."""
    passes: int
    """Passes over devices that were finished, since each was made."""
    done_part: dict[str, float]
    """By device: how much of the present pass is done, 0..1; 1: it waits for the next."""
    entries: int
    """Looked at."""
    bytes: int
    """Read."""
    suspects: int
    """Looked at because a read had met them."""
    rotten: int
    """Found, looked at twice."""
    mended: int
    relisted: int
    """Objects that no listing had, and that were listed; deleted ones that a listing had, and that were taken out."""
    entries_per_s: float
    bytes_per_s: float
    paused: bool
    lost_bodies: int = 0
    """Records that name a body with fewer than K fragments."""


@dataclass
class _Unmended:
    peer: Peer
    finding: Finding
    since_s: float
    due_s: float
    attempts: int = 1


class Auditor:
    """One node's auditor. `relist` lists an object; without it nothing is. `now_us` is the wall clock."""

    def __init__(
        self,
        peers: Peers,
        settings: AuditorSettings = AuditorSettings(),
        *,
        relist: Relist | None = None,
        relist_versions: Relist | None = None,
        now_us: Callable[[], int] = wall_clock_us,
        replace_fragment: ReplaceFragment | None = None,
        is_gone: IsGone | None = None,
    ) -> None:
        self._peers = peers
        self.settings = settings
        self.entries_pace = Pace(settings.entries_per_s)
        self.throttle = Throttle(settings.bytes_per_s, settings.bytes_per_s)
        self._repairer = Repairer(peers, self.throttle, replace_fragment)
        self.bodies = BodyAudit(peers, is_gone, self.entries_pace, settings.interval_s) if is_gone else None
        self._relist = relist
        self._relist_versions = relist_versions
        self._now_us = now_us
        self._positions: dict[str, AuditPosition] = {}
        self._has_fragments: dict[str, bool] = {}
        self._noted_s: dict[str, float] = {}
        """By device: since when last writes wait to be looked at."""
        self._unmended: dict[tuple[int, int, bytes, bytes], _Unmended] = {}
        self._unread: dict[str, float] = {}
        """By device: since when it can't be read."""
        self._entries = self._bytes = self._suspects = self._rotten = self._mended = self._relisted = 0

    def statistics(self) -> AuditorStatistics:
        """Return the present statistics. Call it inside trio."""
        now_s = trio.current_time()
        since_s = [*(one.since_s for one in self._unmended.values()), *self._unread.values()]
        return AuditorStatistics(
            backlog=len(since_s),
            oldest_s=now_s - min(since_s, default=now_s),
            passes=sum(position.passes for position in self._positions.values()),
            done_part={name: round(self._done_part(name), 4) for name in sorted(self._positions)},
            entries=self._entries,
            bytes=self._bytes,
            suspects=self._suspects,
            rotten=self._rotten,
            mended=self._mended,
            relisted=self._relisted,
            entries_per_s=self.entries_pace.rate_per_s,
            bytes_per_s=self.throttle.bytes_per_s,
            paused=self.entries_pace.paused,
            lost_bodies=len(self.bodies.lost) if self.bodies else 0,
        )

    def _done_part(self, name: str) -> float:
        position = self._positions[name]
        if not position.began_us:
            return 1.0
        return position.done_part_with_fragments if self._has_fragments.get(name) else position.done_part

    def pause(self) -> None:
        """Hold the scrub; suspects are mended all the same."""
        self.entries_pace.pause()

    def resume(self) -> None:
        self.entries_pace.resume()

    def daemon(self) -> Daemon:
        pace, throttle = self.entries_pace, self.throttle
        return Daemon(
            name="auditor",
            text="Verifies all data on this machine's devices, and repairs corrupt copies.",
            waits="corrupt copies that could not be repaired",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("passes", "entries", "bytes", "suspects", "rotten", "mended", "relisted")),
            pause=self.pause,
            resume=self.resume,
            rates=(
                Rate(
                    "bytes_per_s",
                    "Bytes read from all devices together.",
                    lambda: throttle.bytes_per_s,
                    lambda value: throttle.set_rates(value, value),
                ),
                Rate.of(
                    pace, "entries_per_s", "Objects, tombstones, rows and catalogs checked on all devices together."
                ),
            ),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Work until cancelled, on whatever devices this machine has in the rings in force."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            if self.bodies is not None:
                nursery.start_soon(self.bodies.run)
            scrubs: dict[int, tuple[Peer, trio.CancelScope]] = {}
            while True:
                local = {peer.device.id: peer for peer in self._peers.current}
                for number, (peer, scope) in list(scrubs.items()):
                    if local.get(number) is not peer:
                        scope.cancel()
                        del scrubs[number]
                        self._positions.pop(peer.device.name, None)
                for number, peer in local.items():
                    if number not in scrubs:
                        scrubs[number] = (peer, trio.CancelScope())
                        nursery.start_soon(self._scrub_for_ever, peer, scrubs[number][1])
                    await self.audit_suspects(peer)
                    await self.audit_last_writes(peer)
                await self.retry()
                await next_poll(SUSPECTS_POLL_S)

    # ------------------------------------------------------------------------------------------------- what was met

    async def audit_suspects(self, peer: Peer) -> None:
        """Mend what reads of a device have found rotten since the last look."""
        assert peer.path is not None
        with suppress(OSError):
            suspects = take_suspects(str(peer.path))
            for hash_, key in suspects:
                self._suspects += 1
                await self._mend(peer, Finding(_space_of(key), hash_, key, b"", "found by a read"))
            if suspects:
                forget_suspects(str(peer.path))

    async def audit_last_writes(self, peer: Peer) -> None:
        """See whether listings show what clients wrote to a device before they were gone, SETTLE_S after that was noted."""
        assert peer.path is not None
        assert peer.reader is not None
        root, name = str(peer.path), peer.device.name
        if self._relist is None or not has_last_writes(root):
            self._noted_s.pop(name, None)
            return
        if trio.current_time() < self._noted_s.setdefault(name, trio.current_time()) + LAST_WRITES_SETTLE_S:
            return
        del self._noted_s[name]
        with suppress(OSError):
            writes = take_suspects(root, WRITES_NAME)
            for hash_, key in writes:
                found = peer.reader.read(GetObject(hash_, key, False))
                if isinstance(found, Found) and found.entry is not None:
                    await self._mend_row(key, found.entry)
            await self._mend_versions(writes)
            forget_suspects(root, WRITES_NAME)

    async def retry(self) -> None:
        """Try again to mend what could not be mended, as far as its time has come."""
        now_s = trio.current_time()
        for one in [one for one in self._unmended.values() if one.due_s <= now_s]:
            await self._mend(one.peer, one.finding)

    async def _mend(self, peer: Peer, finding: Finding) -> None:
        name = (peer.device.id, finding.space, finding.hash, finding.name)
        known = self._unmended.get(name)
        verdict = await self._repairer.mend(peer, finding)
        if known is None and verdict is not RepairOutcome.SOUND:
            self._rotten += 1
        self._mended += verdict is RepairOutcome.MENDED
        if verdict is not RepairOutcome.UNMENDED:
            self._unmended.pop(name, None)
            return
        now_s = trio.current_time()
        if known is None:
            if len(self._unmended) < UNMENDED_MAX:
                self._unmended[name] = _Unmended(peer, finding, now_s, now_s + RETRY_FIRST_S)
        else:
            known.attempts += 1
            known.due_s = now_s + backoff_s(known.attempts, RETRY_FIRST_S, RETRY_MAX_S)

    # --------------------------------------------------------------------------------------------------------- the scrub

    async def _scrub_for_ever(self, peer: Peer, scope: trio.CancelScope) -> None:
        with scope:
            while True:
                await self.scrub(peer)
                position = self._positions[peer.device.name]
                since_s = max(0.0, (self._now_us() - position.began_us) / 1e6)
                self._positions[peer.device.name] = position._replace(began_us=0)
                await trio.sleep(max(1.0, self.settings.interval_s - since_s))

    async def scrub(self, peer: Peer) -> None:
        """One pass over a device, from where it was left to the end."""
        assert peer.path is not None
        position = load_position(peer.path)
        self._has_fragments[peer.device.name] = _holds_fragments(peer)
        if not position.began_us:
            position = position._replace(began_us=self._now_us())
        saved_s = trio.current_time()
        while position.space <= Space.FRAGMENT:
            self._positions[peer.device.name] = position
            if trio.current_time() - saved_s >= SAVE_S:
                saved_s = trio.current_time()
                self._save(peer, position)
            next_start = await self._scrub_page(peer, position.space, position.start)
            if next_start is None:
                position = position._replace(space=position.space + 1, start=bytes(HASH_BYTES))
            else:
                position = position._replace(start=next_start)
        finished = AuditPosition(passes=position.passes + 1)
        self._positions[peer.device.name] = finished._replace(began_us=position.began_us)
        self._save(peer, finished)
        log.info("pass", device=peer.device.name, **self.statistics()._asdict())

    def _save(self, peer: Peer, position: AuditPosition) -> None:
        assert peer.path is not None
        with suppress(OSError):  # a disk that is full or away: the pass begins anew after a restart
            if (peer.path / "device.json").exists():  # else this may be the place where the disk was mounted
                save_position(peer.path, position)

    async def _scrub_page(self, peer: Peer, space: int, start: bytes) -> bytes | None:
        """Some objects, catalogs or fragments; where to go on, or None."""
        assert peer.reader is not None
        page = peer.reader.audit(AuditEntries(space, start, PAGE, PAGE_BYTES))
        if not isinstance(page, Audited):
            if peer.reader.problem:
                self._unread.setdefault(peer.device.name, trio.current_time())
            await next_poll(SUSPECTS_POLL_S)  # the device is being made, is gone, or another can't be told from us
            return start
        self._unread.pop(peer.device.name, None)
        await self._account(peer, page)
        for listed in page.files:
            await self._scrub_file(peer, listed)
        if space == Space.FRAGMENT:
            return page.next_start
        ours = []
        for listed in page.entries:
            if space != Space.OBJECT:
                await self._scrub_rows(peer, space, listed.hash)
            elif isinstance(listed.entry, ObjectEntry) and self._looks_for_row(peer, listed.hash, listed.entry):
                await self._mend_row(listed.key, listed.entry)
                ours.append((listed.hash, listed.key))
        await self._mend_versions(ours)
        return page.next_start

    async def _account(self, peer: Peer, page: Audited) -> None:
        self._entries += page.value_count
        self._bytes += page.read_bytes
        await self.entries_pace.take(page.value_count)
        await self.throttle.take(peer.device.id, page.read_bytes)
        for finding in page.findings:
            await self._mend(peer, finding)

    async def _scrub_file(self, peer: Peer, listed: ListedEntry) -> None:
        entry = listed.entry
        assert isinstance(entry, ObjectEntry)
        await self.entries_pace.take(0)
        if not await self._repairer.reads_whole(peer, listed.hash, listed.key, entry):
            what = "a fragment's bytes" if is_fragment(listed.key) else "a large object's bytes"
            await self._mend(peer, Finding(_space_of(listed.key), listed.hash, listed.key, b"", what))
        self._bytes += entry.size_bytes

    async def _scrub_rows(self, peer: Peer, space: int, hash_: bytes) -> None:
        assert peer.reader is not None
        start: bytes | None = b""
        while start is not None:
            page = peer.reader.audit(AuditRows(space, hash_, start, ROWS_PAGE))
            if not isinstance(page, Audited):
                return
            await self._account(peer, page)
            start = page.next_start

    # ------------------------------------------------------------------------------------------------------ missing rows

    def _looks_for_row(self, peer: Peer, hash_: bytes, entry: ObjectEntry) -> bool:
        """Whether an entry's row is this device's to see to, and no longer on its way."""
        if self._relist is None or self._peers.members(hash_)[0] != peer.device.id:
            return False
        age_us = self._now_us() - microseconds(max(entry.timestamp, entry.meta_timestamp))
        return age_us > self.settings.unlisted_s * 1_000_000 or age_us < -FUTURE_US

    async def _mend_versions(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        """Check each object that has a version among these hashes and keys."""
        for key in {hash_[:SHARED_BYTES]: key for hash_, key in entries if VERSIONS_MARK in key}.values():
            await self._mend_version(key)

    async def _mend_version(self, key: bytes) -> None:
        if self._relist_versions is not None and await self._relist_versions(key):
            self._relisted += 1
            log.warning("a listing that showed the wrong version is mended", key=key.decode("utf-8", "replace"))

    async def _mend_row(self, key: bytes, entry: ObjectEntry) -> None:
        parts = split_object_key(key)
        if self._relist is None or parts is None or (rows := await self._rows_of(*parts)) is None:
            return
        if self._is_listed_right(parts[0], rows, entry):
            is_hidden = any(row.deleted and row.timestamp > entry.timestamp for row in rows.values())
            if is_hidden and not entry.deleted and VERSIONS_MARK not in key:
                await self._mend_version(key)
        elif await self._relist(key):
            self._relisted += 1
            what = "a deleted object that a listing showed" if entry.deleted else "an object that no listing showed"
            log.warning(f"{what} is mended", key=key.decode("utf-8", "replace"))

    async def _rows_of(self, container: bytes, name: bytes) -> dict[int, Row] | None:
        """An object's row at each device that has one, tombstones too; None if too few answer."""
        container_hash, peers = self._peers.primaries(container)
        question = ListRows(Space.CONTAINER, container_hash, container, name, name + b"\x00", limit=1, deleted=True)
        answers = await gather(self._peers, [peer.device.id for peer in peers], question)
        if not self._peers.is_majority(container_hash, answers):
            return None
        return {
            device: row
            for device, answer in answers.items()
            if isinstance(answer, FoundRows) and answer.items and isinstance(row := answer.items[0], Row)
        }

    def _is_listed_right(self, container: bytes, rows: dict[int, Row], entry: ObjectEntry) -> bool:
        """Whether a majority has a row as late as the object, or none shows one that is deleted."""
        if entry.deleted:
            return all(row.deleted or row.timestamp > entry.timestamp for row in rows.values())
        listing = [device for device, row in rows.items() if lists(row, entry)]
        return self._peers.is_majority(self._peers.primaries(container)[0], listing)


def _space_of(key: bytes) -> Space:
    return Space.FRAGMENT if is_fragment(key) else Space.OBJECT


def _holds_fragments(peer: Peer) -> bool:
    assert peer.reader is not None
    first = peer.reader.read(ListEntries(Space.FRAGMENT, b"", None, 1))
    return isinstance(first, FoundEntries) and bool(first.entries)


def lists(row: Row, entry: ObjectEntry) -> bool:
    """Whether a row is as late as an object's data and metadata, or later; a deletion is as good."""
    if row.timestamp != entry.timestamp:
        return row.timestamp > entry.timestamp
    return max(row.timestamp, row.sub_timestamp) >= entry.meta_timestamp


def split_object_key(key: bytes) -> tuple[bytes, bytes] | None:
    """b"/account/container/object" -> (b"/account/container", b"object"); None for what is no object's key."""
    parts = key.split(b"/", 3)
    if len(parts) < 4 or parts[0] or not parts[1] or not parts[2] or not parts[3]:
        return None
    return b"/" + parts[1] + b"/" + parts[2], parts[3]
