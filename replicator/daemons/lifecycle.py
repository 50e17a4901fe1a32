"""The lifecycle daemon: goes through the buckets that have lifecycle rules, once a day, and has what is due deleted.

Problem: a rule concerns objects that were there before it, so whoever carries it out must go through whole listings, of
millions of names perhaps. That must not take the cluster from its clients, must be done by one machine for each bucket,
and must go on where it was after a restart.

Idea: ages end at midnight, so one walk a day through each bucket finds everything. Each node watches the containers of its
own devices (`replicator.comparing.container_watch`) and knows which have rules. The node with the first device of a bucket
that can be reached walks through it; where that device is not the bucket's first, only after `takeover_s`, so that a restart
costs no second walk. New rules begin a new walk at once. Buckets take turns, a page each, so that a large one holds up none.

How far each walk has come is in a small file, written now and then. Losing it costs walks that begin anew, and no more: what
was deleted is gone, and reading is paced.

What a rule says, and whether an object may go, is the store's business (here a protocol). It is told up to which moment
things are due: `CLOCK_ERROR_DAYS` before now.

"Now" is the time that the clocks of a majority of the machines have reached, so one wrong clock ends nothing early. The
margin allows for an object that was stamped up to fifteen minutes in the past.

Invariants: memory does not grow with the number of objects; a walk counts as done only if nothing in it failed.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import structlog
import trio

from replicator.comparing.container_watch import ContainerWatch, is_listed, split_container_key
from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace
from replicator.peers import Peer, Peers
from replicator.retries import Retries
from ring.durable import replace_file
from storage_node.timestamp import wall_clock_us
from storage_node.wire.operations import Catalog

CONTAINERS_PER_S: Final = 5_000.0
CLOCK_ERROR_DAYS: Final = 1 / 96
"""Fifteen minutes; less where the day is shortened."""
AGAIN_S: Final = 86_400.0
"""Each bucket's rules are read at least once in this time, whether or not they changed."""
READS: Final = 2
"""How often rules are read after a change was seen: at the first look a majority may not have it yet."""
RETRY_FIRST_S: Final = 10.0
RETRY_MAX_S: Final = 3_600.0
BUCKETS_MAX: Final = 100_000
"""More are not remembered, but found again by the next look."""
RULES_MAX: Final = 1_000
"""Of so many rules the deletions are counted one by one; those of the others together."""
OTHERS: Final = "others"
SAVE_S: Final = 10.0
FILE_BYTES_MAX: Final = 256 * 1024**2
_VERSION: Final = 1

log = structlog.get_logger("replicator.daemons.lifecycle")

Bucket = tuple[str, bytes]
"""An account and a bucket's name."""
Take = Callable[[], Awaitable[None]]


class Page(Protocol):
    """What became of a page of a bucket."""

    @property
    def marker(self) -> bytes | None:
        """Where the next one begins; None: this was the last."""

    @property
    def row_count(self) -> int:
        """Rows that were read."""

    @property
    def expired(self) -> Mapping[str, int]:
        """Objects that were deleted, by the rule's id."""

    @property
    def aborted(self) -> Mapping[str, int]:
        """Unfinished uploads, in the same way."""

    @property
    def failed(self) -> int:
        """What was due and could not be deleted now."""


class Buckets(Protocol):
    """The buckets of the cluster and their rules."""

    def state_of(self, container: Catalog) -> int:
        """A number that changes with a container's rules; 0: it has none."""

    def rank(self, bucket: Bucket) -> int | None:
        """How many of the bucket's devices come before this machine's, none of them reachable; None: one is."""

    async def rules_version(self, bucket: Bucket) -> int | None:
        """As `state_of`, but the same on all nodes and after a restart; None: not to be had now."""

    async def expire_page(self, bucket: Bucket, marker: bytes, until_us: int, take: Take) -> Page | None:
        """Delete what was due by `until_us` in the page behind `marker` (b"": the first); None: not to be done now."""


@dataclass(frozen=True)
class LifecycleSettings:
    """When, and how fast."""

    day_s: float = 86_400.0
    interval_s: float = 10.0
    """Between two looks for new rules."""
    objects_per_s_max: float = 200.0
    rows_per_s_max: float = 20_000.0
    takeover_s: float = 60.0
    """How long the devices before this node's must be away until it goes through a bucket in their place."""


class LifecycleStatistics(NamedTuple):
    """What the daemon has done since it started, and what waits."""

    backlog: int
    """Buckets of this node that today's walk is not through with."""
    oldest_s: float
    """How long the first of them has been due and this node's."""
    buckets: int
    """With rules, on this node's devices."""
    walks: int
    """Finished."""
    rows: int
    """Read from listings."""
    expired: Mapping[str, int]
    """Deleted objects by account, bucket and rule."""
    aborted: Mapping[str, int]
    """Unfinished uploads, in the same way."""
    failed: int
    """Deletions and pages that have to be repeated."""
    objects_per_s: float
    rows_per_s: float
    paused: bool


@dataclass
class _Walk:
    """How far a bucket has come."""

    rules: int = 0
    """Their version."""
    done_day: int = -1
    """The last day whose walk is finished."""
    day: int = -1
    """The day of the walk that is under way."""
    marker: bytes = b""
    failed: int = 0
    """In the walk that is under way."""
    new_us: int = 0
    """When its rules were found to be new."""
    ours_from_s: float = math.inf
    """From when on this node goes through it, by trio's clock."""


class Lifecycle:
    """One node's. Without a path every start begins all walks anew.

    `now_us` is the time that a majority of the machines has reached, in microseconds; 0 while that is not known.
    """

    def __init__(
        self,
        peers: Peers,
        buckets: Buckets,
        settings: LifecycleSettings = LifecycleSettings(),
        *,
        path: Path | None = None,
        now_us: Callable[[], int] = wall_clock_us,
    ) -> None:
        self.settings = settings
        self.pace = Pace(settings.objects_per_s_max)
        self.row_pace = Pace(settings.rows_per_s_max)
        self._watch_pace = Pace(CONTAINERS_PER_S)
        self._peers = peers
        self._buckets = buckets
        self._path = path
        self._now_us = now_us
        self._day_us = int(settings.day_s * 1_000_000)
        self._error_us = int(self._day_us * CLOCK_ERROR_DAYS)
        self._watches: dict[Peer, ContainerWatch] = {}
        self._noted: dict[Bucket, int] = {}
        """Buckets whose rules are to be read, and at how many looks."""
        self._walks: dict[Bucket, _Walk] = load_walks(path) if path is not None else {}
        self._saved_s = -math.inf
        self._changed = False
        """Since that was written down."""
        self._retries: Retries[Bucket] = Retries(RETRY_FIRST_S, RETRY_MAX_S, BUCKETS_MAX)
        self._expired: Counter[str] = Counter()
        self._aborted: Counter[str] = Counter()
        self._finished = self._rows = self._failed = 0

    def statistics(self) -> LifecycleStatistics:
        """As of now. To be called inside trio."""
        now_us, now_s, today = self._now_us(), trio.current_time(), self._today()
        due_us = max(0, today * self._day_us + self._error_us)
        waits_s = [
            min((now_us - max(due_us, walk.new_us)) / 1e6, now_s - walk.ours_from_s)
            for walk in self._walks.values()
            if walk.done_day != today and walk.ours_from_s <= now_s
        ]
        return LifecycleStatistics(
            backlog=len(waits_s),
            oldest_s=max(0.0, *waits_s, 0.0),
            buckets=len(self._walks),
            walks=self._finished,
            rows=self._rows,
            expired=dict(self._expired),
            aborted=dict(self._aborted),
            failed=self._failed,
            objects_per_s=self.pace.rate_per_s,
            rows_per_s=self.row_pace.rate_per_s,
            paused=self.pace.paused,
        )

    def daemon(self) -> Daemon:
        """As a service runs it."""
        return Daemon(
            name="lifecycle",
            text="Deletes what buckets' lifecycle rules say, once a day.",
            waits="buckets that today's walk is not through with",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("walks", "rows", "expired", "aborted", "failed")),
            pause=self.pause,
            resume=self.resume,
            rates=(
                Rate.of(self.pace, "objects_per_s", "Objects looked at because they may be due, and parts deleted."),
                Rate.of(self.row_pace, "rows_per_s", "Rows read from the listings of buckets with rules."),
            ),
        )

    def pause(self) -> None:
        """Hold reading and deleting."""
        self.pace.pause()
        self.row_pace.pause()

    def resume(self) -> None:
        """Let both go on."""
        self.pace.resume()
        self.row_pace.resume()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Work until cancelled."""
        task_status.started()
        while True:
            await self.look()
            await trio.sleep(0 if self._due() else self.settings.interval_s)

    async def look(self) -> None:
        """Find new rules, then go on with what is due: to its end, or until it is time to look for rules again."""
        for watch in self._follow_devices():
            await watch.look()
        for bucket in list(self._noted):
            await self._read_rules(bucket)
        until_s = trio.current_time() + self.settings.interval_s
        while due := self._due():
            for bucket in due:
                await self._go_on(bucket)
            await self._save()
            if trio.current_time() >= until_s:
                break
        await self._save()

    # ------------------------------------------------------------------------------------------------------ which buckets

    def _follow_devices(self) -> list[ContainerWatch]:
        """A watch for each device that this machine has in the rings in force."""
        self._watches = {
            peer: self._watches.get(peer)
            or ContainerWatch(peer, self._watch_pace, self._note, AGAIN_S, is_listed, self._buckets.state_of)
            for peer in self._peers.local
        }
        return list(self._watches.values())

    def _note(self, container_key: bytes) -> bool:
        """A container's rules have changed, or its turn has come; False: tell it again."""
        if len(self._noted) >= BUCKETS_MAX:
            return False
        account, name = split_container_key(container_key)
        self._noted[(account[1:].decode(), name)] = READS
        return True

    async def _read_rules(self, bucket: Bucket) -> None:
        """Begin a new walk where the rules are not those of the last one."""
        version = await self._buckets.rules_version(bucket)
        if version is None:
            return  # noted still
        self._noted[bucket] -= 1
        if not self._noted[bucket]:
            del self._noted[bucket]
        walk = self._walks.get(bucket)
        if not version:
            self._walks.pop(bucket, None)
            self._retries.forget(bucket)
        elif walk is None or walk.rules != version:
            self._retries.forget(bucket)
            self._walks[bucket] = _Walk(version, new_us=self._now_us())
            self._changed = True

    def _today(self) -> int:
        """The number of the day whose beginning is certainly over."""
        return (self._now_us() - self._error_us) // self._day_us

    def _due(self) -> list[Bucket]:
        """The buckets of this node that today's walk is not through with, but for those that failed a moment ago."""
        if not self._now_us():
            return []
        today = self._today()
        return [
            bucket
            for bucket, walk in self._walks.items()
            if walk.done_day != today and self._is_ours(bucket, walk) and self._retries.may_try(bucket)
        ]

    def _is_ours(self, bucket: Bucket, walk: _Walk) -> bool:
        rank = self._buckets.rank(bucket)
        if rank is None:
            walk.ours_from_s = math.inf
        elif walk.ours_from_s == math.inf:
            walk.ours_from_s = trio.current_time() + (self.settings.takeover_s if rank else 0.0)
        return walk.ours_from_s <= trio.current_time()

    # ------------------------------------------------------------------------------------------------------------ walking

    async def _go_on(self, bucket: Bucket) -> None:
        """One page of a bucket."""
        walk = self._walks[bucket]
        self._changed = True
        if not walk.marker:
            walk.day, walk.failed = self._today(), 0
        await self.row_pace.take(0)
        page = await self._buckets.expire_page(bucket, walk.marker, self._now_us() - self._error_us, self.pace.take)
        if page is None:
            self._fail(bucket, 1)
            return
        await self.row_pace.take(page.row_count)
        self._rows += page.row_count
        self._count("objects were deleted by a lifecycle rule", bucket, page.expired, self._expired)
        self._count("unfinished uploads were aborted by a lifecycle rule", bucket, page.aborted, self._aborted)
        walk.failed += page.failed
        if page.marker is not None:
            walk.marker = page.marker
            return
        walk.marker = b""
        if walk.failed:
            self._fail(bucket, walk.failed)
            return
        walk.done_day = walk.day
        self._finished += 1
        self._retries.forget(bucket)

    def _fail(self, bucket: Bucket, count: int) -> None:
        self._failed += count
        if self._retries.note(bucket) == 3:
            log.warning(
                "a bucket's lifecycle rules can't be carried out yet", account=bucket[0], bucket=_text(bucket[1])
            )

    def _count(self, event: str, bucket: Bucket, found: Mapping[str, int], total: Counter[str]) -> None:
        """Log deletions, and add them up by rule."""
        account, name = bucket[0], _text(bucket[1])
        for rule, count in found.items():
            log.info(event, account=account, bucket=name, rule=rule, count=count)
            label = f"{account}/{name}/{rule}"
            total[label if label in total or len(total) < RULES_MAX else OTHERS] += count

    # ------------------------------------------------------------------------------------------------------------- saving

    async def _save(self) -> None:
        """Write down how far all walks are, if that was long enough ago."""
        if self._path is None or not self._changed or trio.current_time() < self._saved_s + SAVE_S:
            return
        self._saved_s, self._changed = trio.current_time(), False
        try:
            await trio.to_thread.run_sync(replace_file, self._path, packed_walks(self._walks))
        except OSError as error:
            log.warning("how far the walks are can't be written down", path=str(self._path), reason=str(error))


def packed_walks(walks: Mapping[Bucket, _Walk]) -> bytes:
    """The walks as the file has them."""
    rows = [
        [account, name.hex(), walk.rules, walk.done_day, walk.day, walk.marker.hex(), walk.failed]
        for (account, name), walk in walks.items()
    ]
    return json.dumps({"version": _VERSION, "walks": rows}).encode()


def load_walks(path: Path) -> dict[Bucket, _Walk]:
    """What was written down; nothing where there is no such file, or it makes no sense."""
    try:
        with path.open("rb") as file:
            content = json.loads(file.read(FILE_BYTES_MAX))
        return dict(map(_parse_walk, content["walks"])) if content["version"] == _VERSION else {}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, KeyError, TypeError) as error:
        log.warning("how far the walks were can't be read: they begin anew", path=str(path), reason=str(error))
        return {}


def _parse_walk(row: list[Any]) -> tuple[Bucket, _Walk]:
    account, name, rules, done_day, day, marker, failed = row
    walk = _Walk(int(rules), int(done_day), int(day), bytes.fromhex(marker), int(failed))
    return (str(account), bytes.fromhex(name)), walk


def _text(name: bytes) -> str:
    return name.decode("utf-8", "replace")
