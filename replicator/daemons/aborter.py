"""The aborter: ends multipart uploads that nobody finishes, and counts what the others hold.

Problem: an upload whose client has died keeps its parts for ever, and no listing and no total shows them.

Idea: each bucket with uploads has a container of their markers. Each node watches those on its own devices as the updater
does (`replicator.comparing.container_watch`), and notes the buckets where uploads came or went. Buckets that have some
are looked at again every `interval_s`, which costs three reads while nothing changes. What is done for a bucket is the
store's business (here a protocol); the node with the first of the markers' devices that can be reached does it, without
an election.

What can't be done now is tried again, less and less often. Nothing is kept here that a poll does not find again.

Invariant: whether an upload may be aborted is decided at the upload, under its claim.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import structlog
import trio

from replicator.comparing.container_watch import ContainerWatch
from replicator.daemons.daemon import Daemon, Rate, poll_every
from replicator.pace import Pace
from replicator.peers import Peer, Peers
from replicator.retries import Retries

CONTAINERS_PER_S: Final = 5_000.0
AGAIN_S_MAX: Final = 3_600.0
"""Every bucket is looked at once in this time, whether or not its uploads changed."""
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 3_600.0
BUCKETS_MAX: Final = 100_000
"""More are not remembered, but found again by the next poll."""

log = structlog.get_logger("replicator.daemons.aborter")

Bucket = tuple[str, bytes]
"""An account and a bucket's name."""
Take = Callable[[], Awaitable[None]]


class Held(Protocol):
    """What a bucket's uploads hold after a poll. With a true attribute `sweeping`, the next poll goes on with the bucket."""

    @property
    def upload_count(self) -> int:
        """The number of unfinished uploads."""

    @property
    def size_bytes(self) -> int:
        """The total size of the uploads' parts."""

    @property
    def aborted(self) -> int:
        """The number of uploads that were removed in this look."""


class Uploads(Protocol):
    """The uploads of all buckets."""

    def bucket_of(self, container_key: bytes) -> Bucket | None:
        """The bucket whose markers a container holds; None for any other container."""

    def leads(self, bucket: Bucket) -> bool:
        """Whether this node looks after the bucket's uploads."""

    async def tend(self, bucket: Bucket, age_s: float, take: Take) -> Held | None:
        """Abort uploads that had no new part for `age_s`, count the others; None: not to be done now."""


@dataclass(frozen=True)
class AborterSettings:
    age_s: float = 7 * 86_400.0
    """From an upload's last part to its end."""
    interval_s: float = 10.0
    """Between two looks: so long after a change the totals are right."""
    uploads_per_s_max: float = 200.0


class AborterStatistics(NamedTuple):
    """What an aborter has done since it started, and what there is."""

    backlog: int
    """Buckets whose uploads could not be looked at."""
    oldest_s: float
    """How long the first of them has waited."""
    looks: int
    uploads: int
    """Unfinished ones in the buckets that this node looks after: over all nodes, those of the cluster."""
    upload_bytes: int
    """What their parts hold, each counted once."""
    aborted: int
    failed: int
    """Attempts that have to be repeated."""
    uploads_per_s: float
    paused: bool


class Aborter:
    """One node's aborter, over the devices that `peers` keeps connected."""

    def __init__(self, peers: Peers, uploads: Uploads, settings: AborterSettings = AborterSettings()) -> None:
        self.settings = settings
        self.pace = Pace(settings.uploads_per_s_max)
        self._watch_pace = Pace(CONTAINERS_PER_S)
        self._peers = peers
        self._uploads = uploads
        self._watches: dict[Peer, ContainerWatch] = {}
        self._noted: dict[Bucket, None] = {}
        """Buckets to look at."""
        self._held: dict[Bucket, Held] = {}
        """Buckets with unfinished uploads."""
        self._retries: Retries[Bucket] = Retries(RETRY_FIRST_S, RETRY_MAX_S, BUCKETS_MAX)
        self._polls = self._aborted = self._failed = 0

    def statistics(self) -> AborterStatistics:
        """Return the present statistics. Call it inside trio."""
        return AborterStatistics(
            backlog=len(self._retries),
            oldest_s=self._retries.oldest_s,
            looks=self._polls,
            uploads=sum(held.upload_count for held in self._held.values()),
            upload_bytes=sum(held.size_bytes for held in self._held.values()),
            aborted=self._aborted,
            failed=self._failed,
            uploads_per_s=self.pace.rate_per_s,
            paused=self.pace.paused,
        )

    def daemon(self) -> Daemon:
        return Daemon(
            name="aborter",
            text="Aborts abandoned multipart uploads, and counts the bytes of unfinished ones.",
            waits="buckets whose unfinished uploads could not be checked",
            run=self.run,
            statistics=self.statistics,
            counters=frozenset(("looks", "aborted", "failed")),
            pause=self.pace.pause,
            resume=self.pace.resume,
            rates=(Rate.of(self.pace, "uploads_per_s", "Unfinished uploads checked."),),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await poll_every(self.settings.interval_s, self.poll, task_status)

    async def poll(self) -> None:
        """Find buckets where uploads came or went, and look after those and all that have some."""
        for watch in self._follow_devices():
            await watch.poll()
        for bucket in dict.fromkeys((*self._noted, *self._held, *self._retries)):
            if not self._uploads.leads(bucket):
                self._forget(bucket)
            elif self._retries.may_try(bucket):
                await self._maintain(bucket)
        self._polls += 1

    def _follow_devices(self) -> list[ContainerWatch]:
        """A watch for each device that this machine has in the rings in force."""
        local = self._peers.local
        again_s = min(AGAIN_S_MAX, max(self.settings.interval_s, self.settings.age_s / 10))
        self._watches = {
            peer: self._watches.get(peer)
            or ContainerWatch(
                peer, self._watch_pace, self._note, again_s, lambda key: self._uploads.bucket_of(key) is not None
            )
            for peer in local
        }
        return list(self._watches.values())

    def _note(self, container_key: bytes) -> bool:
        """A container of markers has changed, or its turn has come; False: tell it again."""
        bucket = self._uploads.bucket_of(container_key)
        if bucket is not None and len(self._noted) < BUCKETS_MAX:
            self._noted[bucket] = None
            return True
        return bucket is None

    def _forget(self, bucket: Bucket) -> None:
        self._noted.pop(bucket, None)
        self._held.pop(bucket, None)
        self._retries.forget(bucket)

    async def _maintain(self, bucket: Bucket) -> None:
        await self.pace.take()
        held = await self._uploads.tend(bucket, self.settings.age_s, self.pace.take)
        if held is None:
            self._failed += 1
            if self._retries.note(bucket) == 3:
                log.warning(
                    "a bucket's unfinished uploads can't be looked at", account=bucket[0], bucket=str(bucket[1])
                )
            return
        self._forget(bucket)
        if held.aborted:
            self._aborted += held.aborted
            log.info("old uploads are aborted", account=bucket[0], bucket=str(bucket[1]), count=held.aborted)
        if held.upload_count:
            self._held[bucket] = held
        if getattr(held, "sweeping", False):  # optional: the protocol was released without it
            self._noted[bucket] = None
