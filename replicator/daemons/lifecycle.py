"""The lifecycle daemon: goes through the buckets that have lifecycle rules, once a day, and carries out what is due.

Problem: a rule concerns objects that were there before it, so whoever carries it out must go through whole listings, of
millions of names perhaps. That must not take the cluster from its clients, must be done by one machine for each bucket,
and must go on where it was after a restart.

Idea: ages end at midnight, so one walk a day through each bucket finds everything. Each node watches the containers of its
own devices (`replicator.comparing.container_watch`) and knows which have rules. The node with the first device of a bucket
that can be reached walks through it; where that device is not the bucket's first, only after `takeover_s`, so that a restart
costs no second walk. New rules begin a new walk at once. Buckets take turns, a page each, so that a large one holds up none.

Transitions have walks of their own, in another task: copying terabytes must not hold up the next day's deletions.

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

from replicator.batch_pace import BatchPace
from replicator.comparing.container_watch import ContainerWatch, is_listed, split_container_key
from replicator.daemons.daemon import Daemon, Rate
from replicator.pace import Pace
from replicator.peers import Peer, Peers
from replicator.retries import Retries
from ring.durable import replace_file
from storage_node.polling import next_poll
from storage_node.timestamp import wall_clock_us
from storage_node.wire.operations import Catalog

CONTAINERS_PER_S: Final = 5_000.0
CLOCK_ERROR_DAYS: Final = 1 / 96
"""Fifteen minutes; less where the day is shortened."""
AGAIN_S: Final = 86_400.0
"""Each bucket's rules are read at least once in this time, whether or not they changed."""
READS: Final = 2
"""How often rules are read after a change was seen: at the first poll a majority may not have it yet."""
RETRY_FIRST_S: Final = 10.0
RETRY_MAX_S: Final = 3_600.0
BUCKETS_MAX: Final = 100_000
"""More are not remembered, but found again by the next poll."""
RULES_MAX: Final = 1_000
"""How many rules have their deletions counted one by one; those of the others are counted together."""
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
        """The marker at which the next page begins; None if this was the last."""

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
        """Return the version of the bucket's rules, or None if it is not to be had now.

        Unlike `state_of`, it is the same on all nodes and after a restart.
        """

    async def expire_page(self, bucket: Bucket, marker: bytes, until_us: int, take: Take) -> Page | None:
        """Delete what was due by `until_us` in the page behind `marker` (b"": the first); None: not to be done now."""


class TransitionPage(Protocol):
    """What became of a page of a bucket's transitions. `marker`, `row_count` and `failed` are as in `Page`."""

    @property
    def marker(self) -> bytes | None: ...

    @property
    def row_count(self) -> int: ...

    @property
    def failed(self) -> int: ...

    @property
    def transitioned(self) -> Mapping[str, int]:
        """Versions that got another storage class, by the rule's id."""

    @property
    def copied_bytes(self) -> int: ...


class Transitions(Protocol):
    """The transitions among the buckets' rules."""

    async def transitions_version(self, bucket: Bucket) -> int | None:
        """Return what `Buckets.rules_version` does, but 0 for rules without transitions."""

    async def transition_page(
        self, bucket: Bucket, marker: bytes, until_us: int, take: Callable[[float], Awaitable[None]]
    ) -> TransitionPage | None:
        """Apply the transitions to one page, like `Buckets.expire_page`.

        `take` is waited for before so many bytes are copied.
        """


@dataclass(frozen=True)
class LifecycleSettings:
    day_s: float = 86_400.0
    interval_s: float = 10.0
    """Between two looks for new rules."""
    objects_per_s_max: float = 200.0
    rows_per_s_max: float = 20_000.0
    takeover_s: float = 60.0
    """How long the devices before this node's must be away until it goes through a bucket in their place."""
    bytes_per_s_max: float = 64.0 * 1024 * 1024
    """Copied by transitions."""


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
    transitioned: Mapping[str, int] = {}
    """Versions that got another storage class, by account, bucket and rule."""
    transitioned_bytes: int = 0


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


class _Walks:
    """The walks of one kind: for deletions, or for transitions. `step` does a page."""

    def __init__(
        self, path: Path | None, step: Callable[[Bucket, bytes, int], Awaitable[Page | TransitionPage | None]]
    ) -> None:
        self.step = step
        self.by_bucket: dict[Bucket, _Walk] = load_walks(path) if path is not None else {}
        self.retries: Retries[Bucket] = Retries(RETRY_FIRST_S, RETRY_MAX_S, BUCKETS_MAX)
        self.finished = 0
        self.changed = False
        """Since they were written down."""
        self._path = path
        self._saved_s = -math.inf

    def follow(self, bucket: Bucket, version: int, now_us: int) -> None:
        """Begin a new walk if the rules are not those of the last one."""
        walk = self.by_bucket.get(bucket)
        if not version:
            self.by_bucket.pop(bucket, None)
            self.retries.forget(bucket)
        elif walk is None or walk.rules != version:
            self.retries.forget(bucket)
            self.by_bucket[bucket] = _Walk(version, new_us=now_us)
            self.changed = True

    async def save(self) -> None:
        """Write down how far all walks are, if that was long enough ago."""
        if self._path is None or not self.changed or trio.current_time() < self._saved_s + SAVE_S:
            return
        self._saved_s = trio.current_time()
        self.changed = False
        try:
            await trio.to_thread.run_sync(replace_file, self._path, packed_walks(self.by_bucket))
        except OSError as error:
            log.warning("how far the walks are can't be written down", path=str(self._path), reason=str(error))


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
        transitions: Transitions | None = None,
    ) -> None:
        self.settings = settings
        self.pace = Pace(settings.objects_per_s_max)
        self.batch_pace = BatchPace(self.pace)
        self.row_pace = Pace(settings.rows_per_s_max)
        self.byte_pace = Pace(settings.bytes_per_s_max)
        self._watch_pace = Pace(CONTAINERS_PER_S)
        self._peers = peers
        self._buckets = buckets
        self._transitions = transitions
        self._now_us = now_us
        self._day_us = int(settings.day_s * 1_000_000)
        self._error_us = int(self._day_us * CLOCK_ERROR_DAYS)
        self._watches: dict[Peer, ContainerWatch] = {}
        self._noted: dict[Bucket, int] = {}
        """Buckets whose rules are to be read, and at how many looks."""
        self._deleting = _Walks(path, self._expire_page)
        self._converting = _Walks(path and path.with_stem(f"{path.stem}-transitions"), self._transition_page)
        self._expired: Counter[str] = Counter()
        self._aborted: Counter[str] = Counter()
        self._transitioned: Counter[str] = Counter()
        self._rows = self._failed = self._transitioned_bytes = 0

    def statistics(self) -> LifecycleStatistics:
        """Return the present statistics. Call it inside trio."""
        now_us, now_s, today = self._now_us(), trio.current_time(), self._today()
        due_us = max(0, today * self._day_us + self._error_us)
        waits_s = {
            bucket: min((now_us - max(due_us, walk.new_us)) / 1e6, now_s - walk.ours_from_s)
            for walks in (self._converting, self._deleting)
            for bucket, walk in walks.by_bucket.items()
            if walk.done_day != today and walk.ours_from_s <= now_s
        }
        return LifecycleStatistics(
            backlog=len(waits_s),
            oldest_s=max(0.0, *waits_s.values(), 0.0),
            buckets=len(self._deleting.by_bucket),
            walks=self._deleting.finished,
            rows=self._rows,
            expired=dict(self._expired),
            aborted=dict(self._aborted),
            failed=self._failed,
            objects_per_s=self.pace.rate_per_s,
            rows_per_s=self.row_pace.rate_per_s,
            paused=self.pace.paused,
            transitioned=dict(self._transitioned),
            transitioned_bytes=self._transitioned_bytes,
        )

    def daemon(self) -> Daemon:
        return Daemon(
            name="lifecycle",
            text="Applies the lifecycle rules of buckets once a day.",
            waits="buckets that today's scan has not finished",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("walks", "rows", "expired", "aborted", "failed", "transitioned", "transitioned_bytes")),
            pause=self.pause,
            resume=self.resume,
            rates=(
                Rate.of(self.pace, "objects_per_s", "Objects checked because they may be due, and parts deleted."),
                Rate.of(self.row_pace, "rows_per_s", "Rows read from the listings of buckets with rules."),
                Rate.of(self.byte_pace, "bytes_per_s", "Bytes copied by transitions."),
            ),
        )

    def pause(self) -> None:
        """Hold reading, deleting and converting."""
        for pace in (self.pace, self.row_pace, self.byte_pace):
            pace.pause()

    def resume(self) -> None:
        for pace in (self.pace, self.row_pace, self.byte_pace):
            pace.resume()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            task_status.started()
            converting = False
            while True:
                await self._poll_rules()
                if self._converting.by_bucket and not converting:
                    converting = True
                    nursery.start_soon(self._keep_converting)
                await self._work(self._deleting)
                await next_poll(0 if self._due(self._deleting) else self.settings.interval_s)

    async def _keep_converting(self) -> None:
        while True:
            await self._work(self._converting)
            await next_poll(0 if self._due(self._converting) else self.settings.interval_s)

    async def poll(self) -> None:
        """Find new rules, then go on with what is due: to its end, or until it is time to look for rules again."""
        await self._poll_rules()
        await self._work(self._deleting)
        await self._work(self._converting)

    async def _poll_rules(self) -> None:
        for watch in self._follow_devices():
            await watch.poll()
        for bucket in list(self._noted):
            await self._read_rules(bucket)

    async def _work(self, walks: _Walks) -> None:
        until_s = trio.current_time() + self.settings.interval_s
        while due := self._due(walks):
            for bucket, walk in due:
                await self._go_on(walks, bucket, walk)
            await walks.save()
            if trio.current_time() >= until_s:
                break
        await walks.save()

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
        moving = await self._transitions.transitions_version(bucket) if version and self._transitions else 0
        if version is None or moving is None:
            return  # noted still
        self._noted[bucket] -= 1
        if not self._noted[bucket]:
            del self._noted[bucket]
        self._deleting.follow(bucket, version, self._now_us())
        self._converting.follow(bucket, moving, self._now_us())

    def _today(self) -> int:
        """The number of the day whose beginning is certainly over."""
        return (self._now_us() - self._error_us) // self._day_us

    def _due(self, walks: _Walks) -> list[tuple[Bucket, _Walk]]:
        """The buckets of this node that today's walk is not through with, but for those that failed a moment ago."""
        if not self._now_us():
            return []
        today = self._today()
        return [
            (bucket, walk)
            for bucket, walk in walks.by_bucket.items()
            if walk.done_day != today and self._is_ours(bucket, walk) and walks.retries.may_try(bucket)
        ]

    def _is_ours(self, bucket: Bucket, walk: _Walk) -> bool:
        rank = self._buckets.rank(bucket)
        if rank is None:
            walk.ours_from_s = math.inf
        elif walk.ours_from_s == math.inf:
            walk.ours_from_s = trio.current_time() + (self.settings.takeover_s if rank else 0.0)
        return walk.ours_from_s <= trio.current_time()

    # ------------------------------------------------------------------------------------------------------------ walking

    async def _go_on(self, walks: _Walks, bucket: Bucket, walk: _Walk) -> None:
        """One page of a bucket."""
        walks.changed = True
        if not walk.marker:
            walk.day = self._today()
            walk.failed = 0
        await self.row_pace.take(0)
        page = await walks.step(bucket, walk.marker, self._now_us() - self._error_us)
        if page is None:
            self._fail(walks, bucket, 1)
            return
        await self.row_pace.take(page.row_count)
        self._rows += page.row_count
        walk.failed += page.failed
        if page.marker is not None:
            walk.marker = page.marker
            return
        walk.marker = b""
        if walk.failed:
            self._fail(walks, bucket, walk.failed)
            return
        walk.done_day = walk.day
        walks.finished += 1
        walks.retries.forget(bucket)

    async def _expire_page(self, bucket: Bucket, marker: bytes, until_us: int) -> Page | None:
        page = await self._buckets.expire_page(bucket, marker, until_us, self.batch_pace.take)
        if page is not None:
            self._count("objects were deleted by a lifecycle rule", bucket, page.expired, self._expired)
            self._count("unfinished uploads were aborted by a lifecycle rule", bucket, page.aborted, self._aborted)
        return page

    async def _transition_page(self, bucket: Bucket, marker: bytes, until_us: int) -> TransitionPage | None:
        if self._transitions is None:
            return None
        page = await self._transitions.transition_page(bucket, marker, until_us, self.byte_pace.take)
        if page is not None:
            self._count("objects were converted by a lifecycle rule", bucket, page.transitioned, self._transitioned)
            self._transitioned_bytes += page.copied_bytes
        return page

    def _fail(self, walks: _Walks, bucket: Bucket, count: int) -> None:
        self._failed += count
        if walks.retries.note(bucket) == 3:
            log.warning(
                "a bucket's lifecycle rules can't be carried out yet", account=bucket[0], bucket=_text(bucket[1])
            )

    def _count(self, event: str, bucket: Bucket, found: Mapping[str, int], total: Counter[str]) -> None:
        """Log what rules have done, and add it up by rule."""
        account, name = bucket[0], _text(bucket[1])
        for rule, count in found.items():
            log.info(event, account=account, bucket=name, rule=rule, count=count)
            label = f"{account}/{name}/{rule}"
            total[label if label in total or len(total) < RULES_MAX else OTHERS] += count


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
