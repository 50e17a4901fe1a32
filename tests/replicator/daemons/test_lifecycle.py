"""The lifecycle daemon: on a cluster inside one process what is due goes and nothing else; on buckets in memory, when it
looks where."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, cast

import pytest
import trio
import trio.testing

from proxy.identity.identity import Identity
from proxy.s3.app import S3App
from proxy.s3.buckets import expiration
from proxy.s3.buckets.expiration import Expiration
from proxy.s3.buckets.expiration import Page as FoundPage
from proxy.store.bucket_settings.lifecycle import DAY_US, LIFECYCLE, Rule, pack
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import ListQuery, PutObjectRequest
from proxy.store.store import ObjectStore
from replicator.daemons.lifecycle import Lifecycle, LifecycleSettings
from replicator.peers import Peers
from ringstead.services.daemons.store_daemons import StoreRules
from storage_node.wire.operations import Catalog
from tests.proxy.removal.test_expiry import ACCOUNT, Time, names, put, take
from tests.proxy.s3.client import S3Client
from tests.proxy.s3.objects.test_multipart import LAST, begin, send
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster, small_cluster

MINUTE_US = 60_000_000
FAST = LifecycleSettings(objects_per_s_max=1e6, rows_per_s_max=1e9)


class World:
    """A cluster with the container `c`, and the clock that its daemons go by."""

    def __init__(self, small: SmallCluster, peers: Peers) -> None:
        self.small = small
        self.store = small.store
        self.peers = peers
        self.time = Time()
        self.midnight_us = (self.time.now_us // DAY_US + 1) * DAY_US
        """The next one."""

    def lifecycle(self, path: Path | None = None) -> Lifecycle:
        """A daemon that has just started."""
        return Lifecycle(self.peers, StoreRules(self.store, now_us=self.time), FAST, path=path, now_us=self.time)

    async def rule(self, *rules: Rule) -> None:
        """Let these be all rules."""
        await self.store.update_container(ACCOUNT, b"c", {LIFECYCLE: pack(rules) if rules else ""})

    def days_later(self, days: int, minutes: int = 16) -> None:
        """So long after the midnight behind today."""
        self.time.now_us = self.midnight_us + days * DAY_US + minutes * MINUTE_US


@asynccontextmanager
async def world() -> AsyncIterator[World]:
    """Three devices, all on the daemon's machine."""
    async with small_cluster(3) as small:
        peers = Peers(
            small.cluster.ring,
            CLUSTER_KEY,
            address_of=lambda device: small.nodes[device.id].address,
            local_devices={id_: node.path for id_, node in small.nodes.items()},
        )
        await small.store.create_container(ACCOUNT, b"c", {})
        async with trio.open_nursery() as nursery:
            await nursery.start(peers.run)
            yield World(small, peers)
            nursery.cancel_scope.cancel()


def tagged(tags: str) -> PutObjectRequest:
    """A PUT with x-amz-tagging."""
    return PutObjectRequest(metadata={"sys:tagging": tags})


async def test_objects_that_were_there_before_the_rules_go() -> None:
    """By prefix, size and tags, each at its day; who stored them does not matter, and the listing is right."""
    async with world() as it:
        for name in (b"keep", b"logs/1", b"logs/2", b"logs/large"):
            await put(it.store, name, PutObjectRequest(), b"x" * (100 if b"large" in name else 1))
        await put(it.store, b"tmp/a", tagged("kind=scratch&x=1"))
        await put(it.store, b"tmp/b", tagged("kind=result"))
        await it.rule(
            Rule("logs", prefix="logs/", below_bytes=50, days=2),
            Rule("scratch", tags=(("kind", "scratch"),), days=1),
            Rule("off", enabled=False, days=1),
        )
        lifecycle = it.lifecycle()
        await lifecycle.poll()
        assert len(await names(it.store)) == 6
        it.days_later(1)
        await lifecycle.poll()
        assert await names(it.store) == [b"keep", b"logs/1", b"logs/2", b"logs/large", b"tmp/b"]
        it.days_later(2)
        await lifecycle.poll()
        assert await names(it.store) == [b"keep", b"logs/large", b"tmp/b"]
        told = lifecycle.statistics()
        assert told.expired == {f"{ACCOUNT}/c/scratch": 1, f"{ACCOUNT}/c/logs": 2}
        assert (told.backlog, told.buckets, told.walks, told.failed) == (0, 1, 3, 0)


async def test_versions_go_by_rules_of_their_own(monkeypatch: pytest.MonkeyPatch) -> None:
    """What ends gets a delete marker; covered versions end later, but for as many as are kept; then the markers go."""
    monkeypatch.setattr(expiration, "PAGE", 3)
    monkeypatch.setattr(expiration, "RULES_S", 0.0)
    async with world() as it:
        await it.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})

        async def sizes() -> list[tuple[bytes, int]]:
            """All versions; a delete marker has no size."""
            listing = await list_versions(it.store.containers, ACCOUNT, b"c", ListQuery())
            return [
                (item.name, -1 if item.delete_marker else item.row.size_bytes)
                for item in listing.items
                if isinstance(item, ListedVersion)
            ]

        async def poll(days: int) -> None:
            it.days_later(days)
            it.store.cluster.clock.observe((it.time.now_us - MINUTE_US) << 12)
            await lifecycle.poll()

        for size in (1, 2, 3):
            await put(it.store, b"a", PutObjectRequest(), b"x" * size)
        await put(it.store, b"b", PutObjectRequest(), b"x")
        await it.rule(Rule("old", days=1, noncurrent_days=2, newer_noncurrent_versions=1))
        lifecycle = it.lifecycle()
        await poll(1)
        assert await names(it.store) == []
        assert await sizes() == [(b"a", -1), (b"a", 3), (b"a", 2), (b"a", 1), (b"b", -1), (b"b", 1)]
        await poll(2)
        assert await sizes() == [(b"a", -1), (b"a", 3), (b"b", -1), (b"b", 1)]
        await poll(9)
        assert await sizes() == [(b"a", -1), (b"a", 3), (b"b", -1), (b"b", 1)]
        await it.rule(Rule("all", noncurrent_days=2), Rule("markers", prefix="a", expired_delete_marker=True))
        await poll(10)
        await poll(11)
        assert await sizes() == [(b"b", -1)]
        told = lifecycle.statistics()
        assert told.expired == {f"{ACCOUNT}/c/old": 4, f"{ACCOUNT}/c/all": 2, f"{ACCOUNT}/c/markers": 1}
        assert told.failed == 0


async def test_nothing_goes_early_by_a_clock_that_is_minutes_ahead() -> None:
    """An age is over fifteen minutes after its midnight, for whoever deletes."""
    async with world() as it:
        await put(it.store, b"a", PutObjectRequest())
        await it.rule(Rule("all", days=1))
        lifecycle = it.lifecycle()
        it.days_later(1, minutes=14)
        await lifecycle.poll()
        assert await names(it.store) == [b"a"]
        it.days_later(1, minutes=15)
        assert lifecycle.statistics().backlog == 1
        await lifecycle.poll()
        assert await names(it.store) == []


@pytest.mark.parametrize("change", ["overwrite", "tags", "rule", "bucket"])
async def test_what_changes_at_the_last_moment_decides(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """After the listing said that an object is due it is written anew, loses its tag, or loses its rule: it stays."""
    monkeypatch.setattr(expiration, "RULES_S", 0.0)
    async with world() as it:
        await put(it.store, b"a", tagged("k=1"))
        await it.rule(Rule("r", tags=(("k", "1"),), days=1))
        it.days_later(1)

        async def change_it() -> None:
            if change == "overwrite":
                it.store.cluster.clock.observe((it.time.now_us - MINUTE_US) << 12)
                await put(it.store, b"a", tagged("k=1"), b"new")
            elif change == "tags":
                await it.store.update_object(ACCOUNT, b"c", b"a", {}, None)
            elif change == "rule":
                await it.rule(Rule("r", tags=(("k", "1"),), days=2))
            else:
                await it.rule()

        rules = Expiration(it.store, now_us=it.time)
        page = await rules.expire_page(ACCOUNT, b"c", b"", it.time.now_us, change_it)
        assert (page.expired, page.failed) == ({}, 0)
        assert await names(it.store) == [b"a"]


async def test_without_a_majority_nothing_goes() -> None:
    """It counts as failed, and is made up for later."""
    async with world() as it:
        await put(it.store, b"a", PutObjectRequest())
        await it.rule(Rule("all", days=1))
        it.days_later(1)
        nodes = list(it.small.nodes.values())[1:]
        rules = Expiration(it.store, now_us=it.time)
        for node in nodes:
            await node.stop()
        await it.small.until_connected(connected=False, nodes=nodes)
        page = await rules.expire_page(ACCOUNT, b"c", b"", it.time.now_us, take)
        assert (page.expired, page.failed) == ({}, 1)
        for node in nodes:
            await node.start()
        await it.small.until_connected(connected=True, nodes=nodes)
        assert (await rules.expire_page(ACCOUNT, b"c", b"", it.time.now_us, take)).expired == {"all": 1}


async def test_a_restart_goes_on_where_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In the middle of a bucket; and what was finished today is not begun again."""
    monkeypatch.setattr(expiration, "PAGE", 2)
    monkeypatch.setattr("replicator.daemons.lifecycle.SAVE_S", 0.0)
    path = tmp_path / "walks.json"
    async with world() as it:
        for number in range(7):
            await put(it.store, b"%d" % number, PutObjectRequest())
        await it.rule(Rule("all", days=9))
        first = it.lifecycle(path)
        monkeypatch.setattr(first, "settings", LifecycleSettings(interval_s=0.0))  # a page a poll
        await first.poll()
        await first.poll()
        assert 0 < first.statistics().rows < 7
        second = it.lifecycle(path)
        await second.poll()
        assert first.statistics().rows + second.statistics().rows == 7
        assert second.statistics().walks == 1
        third = it.lifecycle(path)
        await third.poll()
        assert third.statistics().rows == 0
        path.write_text('{"version": 1, "walks": [[1]]}')
        fourth = it.lifecycle(path)
        await fourth.poll()
        assert fourth.statistics().rows == 7


async def test_unfinished_uploads_end_by_their_rule() -> None:
    """Those whose key has its prefix, with their parts; the others stay."""
    async with world() as it:
        s3 = await client_of(it.store)
        account = s3.user.account
        for key in ("in/a", "out/b"):
            await send(s3, await begin(s3, key), 1, LAST, key)
        await it.store.update_container(account, b"bucket", {LIFECYCLE: pack((Rule("r", prefix="in/", abort_days=1),))})
        lifecycle = it.lifecycle()
        await lifecycle.poll()
        assert lifecycle.statistics().aborted == {}
        it.days_later(1)
        await lifecycle.poll()
        assert lifecycle.statistics().aborted == {f"{account}/bucket/r": 1}
        assert (await s3("GET", "/bucket", query="uploads")).texts("Upload/Key") == ["out/b"]


async def client_of(store: ObjectStore) -> S3Client:
    """An S3 client with a bucket."""
    identity = Identity(store, CLUSTER_KEY)
    made = await identity.add_user("main", "tester")
    client = S3Client(S3App(store, identity), made.user, made.secret_key)
    assert (await client("PUT", "/bucket")).status == 200
    return client


# ------------------------------------------------------------------------------------------------------ when, and who


class NoPeers(NamedTuple):
    """A machine whose devices are not looked at."""

    local: tuple[()] = ()


@dataclass
class Known:
    """Buckets in memory, of one page each."""

    ranks: dict[bytes, int | None]
    failing: set[bytes] = field(default_factory=set)
    walked: list[tuple[float, bytes]] = field(default_factory=list)

    def state_of(self, container: Catalog) -> int:
        """See Buckets."""
        return 1

    def rank(self, bucket: tuple[str, bytes]) -> int | None:
        """See Buckets."""
        return self.ranks[bucket[1]]

    async def rules_version(self, bucket: tuple[str, bytes]) -> int | None:
        """See Buckets."""
        await trio.lowlevel.checkpoint()
        return 1

    async def expire_page(
        self, bucket: tuple[str, bytes], marker: bytes, until_us: int, take: Callable[[], Awaitable[None]]
    ) -> FoundPage | None:
        """See Buckets."""
        await take()
        self.walked.append((trio.current_time(), bucket[1]))
        return FoundPage(None, 1, {}, {}, int(bucket[1] in self.failing))


def daemon_of(known: Known, clock: trio.testing.MockClock) -> Lifecycle:
    """A daemon whose wall clock began at a midnight, and that has heard of the buckets."""
    began_s = clock.current_time()
    lifecycle = Lifecycle(
        cast(Any, NoPeers()), known, now_us=lambda: 20_000 * DAY_US + int((clock.current_time() - began_s) * 1e6)
    )
    for name in known.ranks:
        assert lifecycle._note(b"/a/" + name)
    return lifecycle


def times(known: Known, name: bytes) -> Sequence[float]:
    """When a bucket was walked through."""
    return [at_s for at_s, walked in known.walked if walked == name]


@pytest.mark.slow
async def test_each_bucket_has_its_walk_once_a_day(autojump_clock: trio.testing.MockClock) -> None:
    """Soon after midnight, by the node that comes first; the next one only where that is away for a minute."""
    known = Known({b"first": 0, b"second": 1, b"none": None})
    lifecycle = daemon_of(known, autojump_clock)
    began_s = trio.current_time()
    with trio.move_on_after(2.5 * 86_400):
        await lifecycle.run()
    assert times(known, b"none") == []
    for name, delay_s in ((b"first", 0), (b"second", 60)):
        after_s = [at_s - began_s for at_s in times(known, name)]
        assert len(after_s) == 4
        for at_s, expected_s in zip(after_s, (delay_s, 900, 86_400 + 900, 2 * 86_400 + 900), strict=True):
            assert 0 <= at_s - expected_s <= 20


async def test_a_walk_with_failures_is_repeated(autojump_clock: trio.testing.MockClock) -> None:
    """Less and less often, and it is the backlog until it succeeds; a pause holds it."""
    known = Known({b"b": 0}, failing={b"b"})
    lifecycle = daemon_of(known, autojump_clock)
    daemon = lifecycle.daemon()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lifecycle.run)
        await trio.sleep(600)
        assert 5 <= len(known.walked) <= 8
        assert lifecycle.statistics().backlog == 1
        assert 590 <= lifecycle.statistics().oldest_s <= 600
        daemon.pause()
        known.failing.clear()
        await trio.sleep(3_600)
        assert lifecycle.statistics().backlog == 1
        daemon.resume()
        await trio.sleep(700)
        assert lifecycle.statistics().backlog == 0
        nursery.cancel_scope.cancel()
