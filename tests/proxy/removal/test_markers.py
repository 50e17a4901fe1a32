"""Lifecycle rules end only what is due, also beside writes that their majority can't see."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from proxy.removal.expiry import Expiry
from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.lifecycle import DAY_US, LIFECYCLE, Rule, pack
from proxy.store.bucket_settings.settings import ENABLED, SUSPENDED, VERSIONING
from proxy.store.listings.version_audit import mend_version_rows
from proxy.store.listings.version_listing import list_versions
from proxy.store.model import ListQuery, PutObjectRequest
from proxy.store.names import ObjectName, container_key
from proxy.store.replicas.newest import find_certainly
from proxy.store.streams import BytesBody
from proxy.store.version_names import versions_container
from tests.proxy.s3.client import s3_world
from tests.proxy.s3.cut_site import ACCOUNT, cut_site
from tests.proxy.s3.steps import begin_upload, unpaced

DAY_S = 86_400
MONTH = Rule("month", days=30)
NONCURRENT = Rule("week", noncurrent_days=7)
KEY = ObjectName(ACCOUNT, b"bucket", b"key")


async def put(store, target, data):
    return await store.put_object(*target, BytesBody(data), PutObjectRequest())


async def walk(store, take=unpaced):
    """One walk through `bucket`; how many objects and versions it ended."""
    expiration, marker, count = Expiration(store, now_us=store.now_us), b"", 0
    while marker is not None:
        page = await expiration.expire_page(ACCOUNT, b"bucket", marker, store.now_us(), take)
        marker, count = page.marker, count + sum(page.expired.values())
    return count


async def names(store):
    return [item.name for item in (await store.list_objects(ACCOUNT, b"bucket", ListQuery())).items]


async def versions(store):
    return (await list_versions(store.containers, ACCOUNT, b"bucket", ListQuery())).items


@asynccontextmanager
async def with_rules(*rules, devices=3):
    async with cut_site(devices) as site:
        store = await site.proxy()
        await store.create_container(ACCOUNT, b"bucket", {LIFECYCLE: pack(rules)})
        yield site, store


async def set_versioning(store, mode):
    if mode:
        await store.update_container(ACCOUNT, b"bucket", {VERSIONING: mode})


def split_name(site):
    """An object, two of its devices, and the third with its handoffs. Without either group the listings keep a majority."""
    listings = [site.devices_of(container_key(ACCOUNT, name)) for name in (b"bucket", versions_container(b"bucket"))]
    for number in range(500):
        target = ObjectName(ACCOUNT, b"bucket", b"key%d" % number)
        own, *others = site.devices_of(target.key)
        handoffs = [replica.device.id for replica in site.small.cluster.place(target.key).handoffs()][:2]
        hidden = {own, *handoffs}
        if all(len(side & set(devices)) < 2 for devices in listings for side in (hidden, set(others))):
            return target, others, hidden
    raise AssertionError("no such name")


def once(action):
    """A pace that runs `action` when the daemon has read the listing and turns to the first object."""
    waiting = [action]

    async def take():
        if waiting:
            await waiting.pop()()

    return take


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "mode"), [("", ""), ("", ENABLED), ("", SUSPENDED), (ENABLED, ENABLED), (ENABLED, SUSPENDED)]
)
async def test_expiry_does_not_bury_a_write_on_handoffs(before, mode):
    """The writer reaches the bucket's majority but not the object's. Its object is read and listed after the rule ran."""
    async with with_rules(MONTH, devices=9) as (site, store):
        target, majority, hidden = split_name(site)
        await set_versioning(store, before)
        await put(store, target, b"old")
        await set_versioning(store, mode)
        site.elapsed_s += 40 * DAY_S
        writer, daemon = (await site.front(without=majority)).store, (await site.front(without=hidden)).store

        async def write():
            assert (await put(writer, target, b"new")).consistency.degraded
            site.elapsed_s += 1

        assert await walk(daemon, once(write)) == 1
        assert (await store.open_object(*target, newest=True)).small == b"new"
        assert await names(store) == [target.name]


@pytest.mark.slow
async def test_a_noncurrent_null_version_does_not_take_its_successor_along():
    """The null version is overwritten on handoffs while a rule deletes the old one."""
    async with with_rules(NONCURRENT, devices=9) as (site, store):
        target, majority, hidden = split_name(site)
        await put(store, target, b"old")
        await set_versioning(store, ENABLED)
        await put(store, target, b"version")
        await set_versioning(store, SUSPENDED)
        site.elapsed_s += 40 * DAY_S
        writer, daemon = (await site.front(without=majority)).store, (await site.front(without=hidden)).store
        delete = daemon.leftover_segments.note_version

        async def write_first(version):
            await put(writer, target, b"new")
            site.elapsed_s += 1
            return await delete(version)

        daemon.leftover_segments.note_version = write_first
        assert await walk(daemon) == 1
        assert (await store.open_object(*target, newest=True)).small == b"new"


@pytest.mark.medium
async def test_removing_a_lone_marker_leaves_a_write_on_handoffs_listed():
    """The marker is overwritten on handoffs while a rule deletes it."""
    async with with_rules(Rule("markers", expired_delete_marker=True), devices=9) as (site, store):
        target, majority, hidden = split_name(site)
        await set_versioning(store, SUSPENDED)
        await store.delete_object(*target)
        site.elapsed_s += DAY_S
        writer, daemon = (await site.front(without=majority)).store, (await site.front(without=hidden)).store
        delete = daemon.leftover_segments.note_version

        async def write_first(version):
            await put(writer, target, b"new")
            site.elapsed_s += 1
            return await delete(version)

        daemon.leftover_segments.note_version = write_first
        assert (await walk(daemon), await names(store)) == (1, [target.name])


@pytest.mark.medium
async def test_a_null_version_that_a_later_row_hides_is_listed_again():
    """The null version expires while it is overwritten on handoffs. The name has no other version to audit."""
    async with with_rules(MONTH, devices=9) as (site, store):
        target, majority, hidden = split_name(site)
        await set_versioning(store, SUSPENDED)
        await put(store, target, b"old")
        site.elapsed_s += 1
        writer, daemon = (await site.front(without=majority)).store, (await site.front(without=hidden)).store
        old = await find_certainly(daemon.cluster, target.key)
        await put(writer, target, b"new")
        site.elapsed_s += 1
        await Expiry(daemon, daemon.now_us).delete_version(old, old.entry, unpaced)
        assert await names(store) == []
        repaired = (await site.front(without=majority[:1])).store  # every majority that it reads has the new write
        assert await mend_version_rows(repaired.containers, target.key)
        assert await names(store) == [target.name]


@pytest.mark.parametrize("mode", [ENABLED, SUSPENDED])
async def test_noncurrent_days_count_from_the_marker(mode):
    """The marker sorts right above the old version, but shows when it was made."""
    async with with_rules(MONTH, NONCURRENT) as (site, store):
        await set_versioning(store, ENABLED)
        await put(store, KEY, b"old")
        await set_versioning(store, mode)
        site.elapsed_s += 40 * DAY_S
        assert await walk(store) == 1
        marker, _ = await versions(store)
        assert (marker.delete_marker, marker.latest, marker.version == "null") == (True, True, mode == SUSPENDED)
        assert await names(store) == []
        site.elapsed_s += 6 * DAY_S
        assert await walk(store) == 0
        site.elapsed_s += 2 * DAY_S
        assert await walk(store) == 1


@pytest.mark.medium
@pytest.mark.parametrize("mode", [ENABLED, SUSPENDED])
async def test_an_object_that_was_brought_back_expires_again(mode):
    """The tombstone of the first marker does not block the second."""
    async with with_rules(MONTH) as (site, store):
        await set_versioning(store, ENABLED)
        await put(store, KEY, b"old")
        await set_versioning(store, mode)
        for _ in range(3):
            site.elapsed_s += 40 * DAY_S
            assert (await walk(store), await names(store)) == (1, [])
            await store.delete_object(*KEY, version=(await versions(store))[0].version)
            assert await names(store) == [b"key"]


@pytest.mark.parametrize("mode", ["", ENABLED])
async def test_a_stalled_deletion_looks_at_the_rules_again(mode, monkeypatch):
    """The rule is removed after the decision and before the object is locked."""
    monkeypatch.setattr("proxy.s3.buckets.expiration.RULES_S", 0)
    async with with_rules(MONTH) as (site, store):
        await set_versioning(store, mode)
        await put(store, KEY, b"old")
        site.elapsed_s += 40 * DAY_S
        owner, step = (store.versions, "place") if mode else (store.leftover_segments, "note_version")
        go_on = getattr(owner, step)

        async def stalled(*arguments):
            await store.update_container(ACCOUNT, b"bucket", {LIFECYCLE: ""})
            return await go_on(*arguments)

        monkeypatch.setattr(owner, step, stalled)
        assert (await walk(store), await names(store)) == (0, [b"key"])


@pytest.fixture
async def world():
    async with s3_world() as made:
        yield made


async def test_an_upload_is_kept_if_its_rule_was_extended_meanwhile(world, monkeypatch):
    """The rule is read again after the wait for the pace, and its new age counts."""
    monkeypatch.setattr("proxy.s3.buckets.expiration.RULES_S", 0)
    store = world.store
    await store.update_container(ACCOUNT, b"bucket", {LIFECYCLE: pack((Rule("day", abort_days=1),))})
    complete = await begin_upload(world.main, "/bucket/key", b"part")

    async def extend():
        await store.update_container(ACCOUNT, b"bucket", {LIFECYCLE: pack((Rule("year", abort_days=365),))})

    await Expiration(store).expire_page(ACCOUNT, b"bucket", b"", store.now_us() + 3 * DAY_US, once(extend))
    assert (await complete()).status == 200
