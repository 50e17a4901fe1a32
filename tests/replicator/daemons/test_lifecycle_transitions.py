"""The lifecycle daemon's transitions, on real devices."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
import trio

from proxy.s3.buckets import expiration, transitions
from proxy.store.bucket_settings.lifecycle import Rule, Transition
from proxy.store.bucket_settings.settings import ENABLED, NOTIFICATIONS, VERSIONING
from proxy.store.events.targets import Target
from proxy.store.listings.version_listing import list_versions
from proxy.store.model import ListQuery, PutObjectRequest
from proxy.store.policies.policy import StoragePolicy
from replicator.daemons.lifecycle import Lifecycle
from replicator.pace import Pace
from ring.layouts import Layout
from ringstead.services.daemons.store_daemons import StoreRules
from tests.proxy.removal.test_expiry import ACCOUNT, names, put
from tests.replicator.daemons.test_lifecycle import FAST, tagged, world

DATA = b"x" * 200_000
COLD = StoragePolicy("cold", Layout(2, 1))
AFTER_A_DAY = (Transition("GLACIER", 1),)


@pytest.fixture
async def it(monkeypatch):
    monkeypatch.setattr(expiration, "RULES_S", 0.0)
    async with world() as running:
        await running.store.policies.create(COLD, "GLACIER")
        yield running


def daemon(it, settings=FAST):
    rules = StoreRules(it.store, now_us=it.time)
    return Lifecycle(it.peers, rules, settings, now_us=it.time, transitions=rules)


async def classes(it):
    page = await list_versions(it.store.containers, ACCOUNT, b"c", ListQuery())
    return [line.row.storage_class for line in page.items]


async def test_objects_move_on_their_day_and_still_expire_on_theirs(it):
    """By prefix, tags and size; each move is an event."""
    await it.store.events.targets.put(Target("hook", "", (), b""))
    watching = {"QueueConfiguration": [{"Id": "", "Queue": "arn:aws:sqs:::hook", "Event": ["s3:LifecycleTransition"]}]}
    await it.store.update_container(ACCOUNT, b"c", {NOTIFICATIONS: json.dumps(watching)})
    await put(it.store, b"a/large", PutObjectRequest(), DATA)
    await put(it.store, b"a/small", PutObjectRequest(), b"x")
    await put(it.store, b"b/other", tagged("kind=hot"), DATA)
    await put(it.store, b"b/tagged", tagged("kind=cold"), DATA)
    await it.rule(
        Rule("a", prefix="a/", transitions=AFTER_A_DAY, days=2),
        Rule("b", tags=(("kind", "cold"),), transitions=AFTER_A_DAY),
    )
    lifecycle = daemon(it)
    await lifecycle.poll()
    assert await classes(it) == [""] * 4
    it.days_later(1)
    await lifecycle.poll()
    assert await classes(it) == ["GLACIER", "", "", "GLACIER"]
    info, data = await it.store.read_object(ACCOUNT, b"c", b"a/large")
    assert (info.storage.body.layout, data) == (COLD.layout, DATA)
    it.days_later(2)
    await lifecycle.poll()
    assert await names(it.store) == [b"b/other", b"b/tagged"]
    told = lifecycle.statistics()
    assert told.transitioned == {f"{ACCOUNT}/c/a": 1, f"{ACCOUNT}/c/b": 1}
    assert (told.transitioned_bytes, told.backlog, told.failed) == (2 * len(DATA), 0, 0)
    events = [json.loads(row.payload)["Records"][0] for row in await it.store.events.targets.queue("hook").all()]
    assert sorted(event["s3"]["object"]["key"] for event in events) == ["a/large", "b/tagged"]
    assert events[0]["lifecycleEventData"] == {"transitionEventData": {"destinationStorageClass": "GLACIER"}}


async def test_the_newest_noncurrent_versions_stay(it, monkeypatch):
    monkeypatch.setattr(transitions, "PAGE", 5)
    await it.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
    for name in (b"a", b"b") * 4:
        await put(it.store, name, PutObjectRequest(), b"x")
    await it.rule(Rule("r", above_bytes=0, noncurrent_transitions=(Transition("GLACIER", 1, newer_versions=1),)))
    it.days_later(1)
    await daemon(it).poll()
    assert await classes(it) == ["", "", "GLACIER", "GLACIER"] * 2


async def test_an_object_that_has_expired_is_not_converted(it):
    await put(it.store, b"a", PutObjectRequest(), DATA)
    await it.rule(Rule("move", transitions=AFTER_A_DAY), Rule("end", days=1))
    it.days_later(1)
    page = await StoreRules(it.store).transition_page((ACCOUNT, b"c"), b"", it.time(), Pace(1e9).take)
    assert (page.row_count, page.transitioned, await classes(it)) == (1, {}, [""])


async def test_a_rule_that_is_removed_during_the_copy_converts_nothing(it):
    await put(it.store, b"a", PutObjectRequest(), DATA)
    await it.rule(Rule("move", transitions=AFTER_A_DAY))
    it.days_later(1)

    async def remove_the_rule(size_bytes):
        if size_bytes == len(DATA):
            await it.rule()

    await StoreRules(it.store).transition_page((ACCOUNT, b"c"), b"", it.time(), remove_the_rule)
    assert await classes(it) == [""]


async def test_transitions_that_wait_hold_up_no_deletion(it):
    await put(it.store, b"a", PutObjectRequest(), DATA)
    await put(it.store, b"b", PutObjectRequest(), b"x")
    await it.rule(Rule("move", transitions=AFTER_A_DAY), Rule("end", prefix="b", days=2))
    lifecycle = daemon(it, replace(FAST, interval_s=0.01))
    lifecycle.byte_pace.pause()
    it.days_later(1)
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            await nursery.start(lifecycle.run)
            while not lifecycle.statistics().walks:
                await trio.sleep(0.01)
            it.days_later(2)
            while not lifecycle.statistics().expired:
                await trio.sleep(0.01)
            assert await classes(it) == [""]
            lifecycle.byte_pace.resume()
            while not lifecycle.statistics().transitioned:
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
