"""Versions of objects on real devices, held against a list of what was written."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
import trio

from proxy.removal.deleted_accounts import DeletedAccounts
from proxy.store.bucket_settings.settings import ENABLED, SUSPENDED, VERSIONING
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import (
    Conditions,
    ContainerNotEmpty,
    DeleteMarker,
    ListedPrefix,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    NoSuchVersion,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.quorum import WriteResult
from proxy.store.store import ObjectStore
from proxy.store.version_names import versions_container
from tests.proxy.store.test_store import ACCOUNT, Body
from tests.support.small_cluster import small_cluster


@pytest.fixture(params=[True, False], ids=["local", "wire"])
async def store(request: pytest.FixtureRequest) -> AsyncIterator[ObjectStore]:
    """A store with a container that keeps versions."""
    async with small_cluster(local=request.param) as running:
        await running.store.create_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        yield running.store


async def put(store: ObjectStore, name: bytes, data: bytes, **request: object) -> str:
    """Store some bytes; the version's id."""
    info = await store.put_object(ACCOUNT, b"c", name, Body(data), PutObjectRequest(**request))  # type: ignore[arg-type]
    return info.version


async def get(store: ObjectStore, name: bytes, version: str | None = None) -> bytes:
    """The bytes of a version, the newest without an id."""
    opened = await store.open_object(ACCOUNT, b"c", name, version=version)
    stream = await opened.begin(0, opened.info.size_bytes)
    pieces = []
    while piece := await stream.read():
        pieces.append(bytes(piece))
    await stream.aclose()
    return b"".join(pieces)


async def versions(store: ObjectStore, limit: int = 1000, **query: bytes) -> list[ListedVersion | ListedPrefix]:
    """All versions, in pages of `limit`."""
    found: list[ListedVersion | ListedPrefix] = []
    marker = b"", ""
    while True:
        asked = ListQuery(marker=marker[0], limit=limit, **query)  # type: ignore[arg-type]
        page = await list_versions(store.containers, ACCOUNT, b"c", asked, marker[1])
        found += page.items
        if not page.truncated:
            return found
        assert len(page.items) == limit
        marker = page.next_marker


async def names(store: ObjectStore) -> list[tuple[bytes, int]]:
    """What the container lists: names and sizes."""
    listing = await store.list_objects(ACCOUNT, b"c", ListQuery())
    return [(item.name, item.size_bytes) for item in listing.items if not isinstance(item, ListedPrefix)]


async def test_each_write_is_a_version(store: ObjectStore) -> None:
    """Versions of every size stay readable by id, the newest without one, and the listing shows that one."""
    ids = [await put(store, b"x", b"v" * size) for size in (5, 700_000, 9)]
    assert len(set(ids)) == 3
    assert await get(store, b"x") == b"v" * 9
    assert [len(await get(store, b"x", version)) for version in ids] == [5, 700_000, 9]
    assert await names(store) == [(b"x", 9)]
    with pytest.raises(NoSuchVersion):
        await get(store, b"x", "0" * 15 + "1")
    with pytest.raises(NoSuchVersion):
        await get(store, b"x", "nonsense")


async def test_a_deletion_is_a_marker_that_can_be_deleted(store: ObjectStore) -> None:
    """Deleting hides the object; deleting the marker brings it back; deleting versions uncovers the ones before."""
    first, second = await put(store, b"x", b"one"), await put(store, b"x", b"second")
    marker = await store.delete_object(ACCOUNT, b"c", b"x")
    assert marker.delete_marker
    with pytest.raises(DeleteMarker) as caught:
        await get(store, b"x")
    assert caught.value.info.version == marker.version
    assert await names(store) == []
    assert await get(store, b"x", first) == b"one"
    with pytest.raises(ContainerNotEmpty):
        await store.delete_container(ACCOUNT, b"c")
    assert (await store.delete_object(ACCOUNT, b"c", b"x", version=marker.version)).delete_marker
    assert await get(store, b"x") == b"second"
    assert await names(store) == [(b"x", 6)]
    await store.delete_object(ACCOUNT, b"c", b"x", version=second)
    assert await names(store) == [(b"x", 3)]
    listing = await store.list_objects(ACCOUNT, b"c", ListQuery())
    shown = listing.items[0]
    assert not isinstance(shown, ListedPrefix)
    assert shown.timestamp == (await store.head_object(ACCOUNT, b"c", b"x")).timestamp
    await store.delete_object(ACCOUNT, b"c", b"x", version=first)
    with pytest.raises(NoSuchObject):
        await get(store, b"x")
    assert await names(store) == []
    await store.delete_container(ACCOUNT, b"c")


async def test_conditions_are_about_the_newest_version(store: ObjectStore) -> None:
    """If-None-Match holds where nothing or a delete marker is there; of racing writes with it one succeeds."""
    absent = Conditions(if_none_match=("*",))
    outcomes = []

    async def attempt(number: int) -> None:
        with suppress(PreconditionFailed):
            outcomes.append(await put(store, b"x", b"%d" % number, conditions=absent))

    for _ in range(2):
        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(attempt, number)
        assert len(outcomes) == 1
        newest = next(item for item in await versions(store) if isinstance(item, ListedVersion))
        assert newest.version == outcomes.pop()
        await store.delete_object(ACCOUNT, b"c", b"x")


async def test_racing_writes_all_become_versions(store: ObjectStore) -> None:
    """Twenty writes at once make twenty versions, and what is read and listed is the newest of them."""
    async with trio.open_nursery() as nursery:
        for size in range(1, 21):
            nursery.start_soon(put, store, b"x", b"v" * size)
    found = [item for item in await versions(store) if isinstance(item, ListedVersion)]
    assert sorted(item.row.size_bytes for item in found) == list(range(1, 21))
    assert [item.latest for item in found] == [True] + [False] * 19
    assert await names(store) == [(b"x", found[0].row.size_bytes)] == [(b"x", len(await get(store, b"x")))]


@dataclass
class _Kept:
    """What is expected of a name: its versions, the newest first, each with its data, or None for a marker."""

    versions: list[tuple[str, bytes | None]] = field(default_factory=list)

    def add(self, version: str, data: bytes | None) -> None:
        if version == "null":
            self.versions = [one for one in self.versions if one[0] != "null"]
        self.versions.insert(0, (version, data))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_whatever_is_done_is_listed_and_read_right(seed: int) -> None:
    """Random writes, deletions and changes of versioning: both listings, in pages of any length, and reads agree."""
    rng = random.Random(seed)
    kept: dict[bytes, _Kept] = {}
    pool = [b"a", b"a/b", b"a/c", b"a0", b"b/x/y", "ü".encode()]
    async with small_cluster(local=bool(seed % 2)) as running:
        store = running.store
        await store.create_container(ACCOUNT, b"c", {})
        mode = ""
        for step in range(120):
            name = rng.choice(pool)
            state = kept.setdefault(name, _Kept())
            action = rng.choice(("put", "put", "delete", "version", "version", "mode"))
            if action == "mode" and rng.random() < 0.4:
                mode = ENABLED if mode != ENABLED else SUSPENDED
                await store.update_container(ACCOUNT, b"c", {VERSIONING: mode})
            elif action == "put":
                data = b"%d" % step * rng.randint(1, 3)
                state.add(await put(store, name, data) or "null", data)
            elif action == "delete" and mode:
                state.add((await store.delete_object(ACCOUNT, b"c", name)).version, None)
            elif action == "version" and state.versions:
                chosen = rng.choice(state.versions)
                await store.delete_object(ACCOUNT, b"c", name, version=chosen[0])
                state.versions.remove(chosen)
            if step % 10 == 9:
                await _agree(store, kept, rng)


async def _agree(store: ObjectStore, kept: dict[bytes, _Kept], rng: random.Random) -> None:
    expected = [
        (name, version, index == 0, data is None)
        for name, state in sorted(kept.items())
        for index, (version, data) in enumerate(state.versions)
    ]
    found = await versions(store, limit=rng.randint(1, 7))
    assert [
        (item.name, item.version, item.latest, item.delete_marker) for item in found if isinstance(item, ListedVersion)
    ] == expected
    shown = [(name, state.versions[0][1]) for name, state in sorted(kept.items()) if state.versions]
    assert await names(store) == [(name, len(data)) for name, data in shown if data is not None]
    for name, state in kept.items():
        for version, data in state.versions:
            if data is not None:
                assert await get(store, name, version) == data
    rolled = await versions(store, limit=rng.randint(1, 4), delimiter=b"/")
    prefixes = {item.prefix for item in rolled if isinstance(item, ListedPrefix)}
    assert prefixes == {name.partition(b"/")[0] + b"/" for name, *_ in expected if b"/" in name}
    assert len(rolled) == len(prefixes) + sum(b"/" not in name for name, *_ in expected)


async def test_a_deleted_account_takes_its_versions_along(store: ObjectStore) -> None:
    """Whoever removes what an account held removes versions, markers and null versions, not adding any."""
    for name in (b"a", b"b"):
        await put(store, name, b"one")
        await put(store, name, b"two")
    await store.delete_object(ACCOUNT, b"c", b"b")
    await store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    await put(store, b"a", b"null")
    await store.delete_account(ACCOUNT)
    deleted_accounts = DeletedAccounts(store)
    for deleted in await deleted_accounts.pending():
        assert await deleted_accounts.remove(deleted, trio.lowlevel.checkpoint, lambda objects, containers: None)
    for name in (b"a", b"b"):
        assert not (await store.versions.newest(ObjectName(ACCOUNT, b"c", name), certain=True)).live
    with pytest.raises(NoSuchContainer):
        await store.head_container(ACCOUNT, versions_container(b"c"))


@pytest.mark.slow
async def test_a_row_that_could_not_be_written_comes_later(store: ObjectStore) -> None:
    """Where the listing takes no row, the client is told, and both listings say what is so once it does."""
    containers = store.containers
    write_row, write_two_rows = containers.write_row, containers.write_two_rows

    async def refuse(*_: object, **__: object) -> WriteResult:
        raise Unavailable("no device of the container takes a row")

    containers.write_row = containers.write_two_rows = refuse  # type: ignore[method-assign]
    with pytest.raises(Unavailable):
        await put(store, b"x", b"data")
    containers.write_row, containers.write_two_rows = write_row, write_two_rows  # type: ignore[method-assign]
    with trio.fail_after(20):
        while await names(store) != [(b"x", 4)] or store.late_rows.statistics().backlog:
            await trio.sleep(0.05)
    assert [item.latest for item in await versions(store) if isinstance(item, ListedVersion)] == [True]


async def test_a_lagging_minority_does_not_turn_versioning_off() -> None:
    """A proxy keeps the settings that it knows when only a device answers that missed them."""
    async with small_cluster(devices=3, local=False) as small:
        lagging, *others = small.nodes.values()
        await others[0].stop()  # so that the majority for the creation includes `lagging`
        await small.store.create_container("AUTH_a", b"c", {})
        await others[0].start()
        await small.until_connected(connected=True, nodes=others)
        await lagging.stop()
        await small.until_connected(connected=False, nodes=[lagging])
        await small.store.create_container("AUTH_a", b"c", {"sys:versioning": "Enabled"})
        await lagging.start()
        await small.until_connected(connected=True, nodes=[lagging])
        for node in others:
            await node.stop()
        await small.until_connected(connected=False, nodes=others)
        clock = small.cluster.monotonic
        small.cluster.monotonic = lambda: clock() + 60
        assert not (await small.store.head_container("AUTH_a", b"c")).metadata
        assert (await small.store.settings("AUTH_a", b"c", stale=True)).versioning == "Enabled"


async def test_a_minoritys_delete_marker_hides_nothing() -> None:
    """The one device that answers has missed the version above the marker: that is no reason to say "not found"."""
    async with small_cluster(3, local=False) as cluster:  # no handoffs, which would have the version
        store = cluster.store
        await store.create_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        stale, *others = cluster.primaries(ObjectName(ACCOUNT, b"c", b"x").key)
        await cluster.stop(others[0])  # so that the marker is on the stale device for certain
        marker = await store.delete_object(ACCOUNT, b"c", b"x")
        await cluster.start(others[0])
        await cluster.stop(stale)
        await put(store, b"x", b"new")
        await cluster.start(stale)
        await cluster.stop(*others)
        with pytest.raises(Unavailable):
            await get(store, b"x")
        with pytest.raises(DeleteMarker):
            await get(store, b"x", marker.version)
        await cluster.start(*others)
        assert await get(store, b"x") == b"new"
