"""A change of settings is answered once every process has dropped the old ones."""

from __future__ import annotations

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import PutObjectRequest, Unavailable
from proxy.store.names import container_key
from proxy.store.streams import BytesBody
from storage_node.server import recalls as device_recalls
from storage_node.wire.client import DeviceClient
from storage_node.wire.codec import VERSION
from storage_node.wire.operations import RecallSettings, Status
from tests.proxy.s3.cut_site import ACCOUNT, cut_site
from tests.proxy.s3.test_confirmed_settings import VERSIONS
from tests.proxy.store.records.site import A, B
from tests.support.small_cluster import CLUSTER_KEY, small_cluster

BUCKET = container_key(ACCOUNT, b"bucket")
HOUR_S = 3_600.0
LOCK = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
HOLD = b"<LegalHold><Status>ON</Status></LegalHold>"


@pytest.fixture
def devices_clock(monkeypatch):
    """The time by which devices tell when they lost a client."""
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(device_recalls, "trio", SimpleNamespace(current_time=lambda: clock.now_s))
    return clock


@asynccontextmanager
async def two_proxies(devices_clock):
    """Both have cached `bucket`, and their caches never expire. The first would wait an hour for a silent process."""
    async with cut_site() as site:
        first, second = await site.front(settle_s=HOUR_S), await site.front()
        assert (await first.s3("PUT", "/bucket")).status == 200
        assert (await second.s3("PUT", "/bucket/key", b"old")).status == 200
        devices_clock.now_s += HOUR_S
        with trio.fail_after(60):
            yield site, first, second


def client_of(proxy, device):
    return proxy.store.cluster.replicas[device].client


async def quiet_s(proxy, device=A):
    """For how long the device has lost no client, by its answer to a recall."""
    answer = await client_of(proxy, device).call(RecallSettings(BUCKET))
    assert answer.status == Status.APPLIED
    return answer.timestamp / 1e6


async def test_a_change_is_answered_once_all_proxies_have_confirmed(devices_clock):
    """The other proxy keeps versions at once, although its cache has not expired."""
    async with two_proxies(devices_clock) as (_, first, second):
        assert (await first.s3("PUT", "/bucket", VERSIONS, query="versioning")).status == 200
        assert (await second.s3("PUT", "/bucket/key", b"new")).status == 200
        assert (await second.s3("GET", "/bucket/key", query="versionId=null")).body == b"old"


async def test_a_recall_waits_for_a_silent_client(devices_clock):
    """The device answers later requests, and the recall only with the last confirmation."""
    async with two_proxies(devices_clock) as (site, first, second):
        silent, answers, answered = client_of(second, A), [], trio.Event()
        silent._confirm_recall = lambda **_: None
        client_of(first, A).submit(RecallSettings(BUCKET), lambda answer: (answers.append(answer), answered.set()), 60)
        for store in (first.store, site.small.store, second.store, first.store):
            await store.head_container(ACCOUNT, b"bucket")
        assert not answers
        del silent._confirm_recall
        silent._confirm_recall()
        await answered.wait()
        assert answers[0].status == Status.APPLIED


async def test_a_client_that_is_cut_off_is_waited_for_but_not_one_that_ended(devices_clock):
    """A command that ends says so. A broken connection does not show that its process has ended."""
    async with two_proxies(devices_clock) as (site, first, second):
        node = site.small.nodes[A]
        async with trio.open_nursery() as command:
            await command.start(DeviceClient(node.address, node.ring_device.name, CLUSTER_KEY).run)
            command.cancel_scope.cancel()
        assert await quiet_s(first) == HOUR_S
        client_of(second, A)._connection.close()
        assert await quiet_s(first) == 0


async def test_a_device_that_has_just_started_can_not_speak_for_earlier_clients(devices_clock):
    """They may still use what they read from its last process."""
    async with two_proxies(devices_clock) as (site, _, _):
        await site.small.stop(site.small.nodes[A])
        await site.small.start(site.small.nodes[A])
        devices_clock.now_s += 2
        assert await quiet_s(site.small) == 2


async def test_a_client_of_the_previous_release_can_not_confirm(devices_clock, monkeypatch):
    """The device says so at once, and sends it nothing that it does not know."""
    async with two_proxies(devices_clock) as (site, first, _):
        with monkeypatch.context() as patch:
            patch.setattr(device_recalls, "PROTOCOL_OF_RECALLS", VERSION + 1)
            earlier = await site.front()
            await earlier.store.head_container(ACCOUNT, b"bucket")
            assert (await client_of(first, A).call(RecallSettings(BUCKET))).status == Status.BUSY
        assert earlier.store.cached_settings(ACCOUNT, b"bucket") is not None


@pytest.mark.medium
async def test_a_change_waits_out_the_caches_if_a_primary_is_out_of_reach(devices_clock, monkeypatch):
    """That device may have clients that the others lack."""
    async with two_proxies(devices_clock) as (site, _, _):
        cut, slept, sleep = await site.front(without=[B]), [], trio.sleep
        monkeypatch.setattr(trio, "sleep", lambda s: sleep(0 if s == CACHE_S and not slept.append(s) else s))
        await cut.store.catalogs.recall(ACCOUNT, b"bucket", CACHE_S)
        assert slept == [CACHE_S]


async def test_a_read_that_a_recall_overtakes_confirms_nothing(devices_clock, monkeypatch):
    """The old settings arrive after the proxy has confirmed the recall, and are read again."""
    async with two_proxies(devices_clock) as (_, first, second):
        find, reads = second.store.catalogs.find_settings, []

        async def overtaken(*arguments):
            reads.append(await find(*arguments))
            if len(reads) == 1:
                await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
            return reads[-1]

        monkeypatch.setattr(second.store.catalogs, "find_settings", overtaken)
        await second.store.settings(ACCOUNT, b"bucket")
        assert second.store.cached_settings(ACCOUNT, b"bucket").versioning == ENABLED


async def test_a_write_that_missed_a_recalled_change_is_not_acknowledged(devices_clock, monkeypatch):
    """Its settings have not expired, but the change was answered before it."""
    async with two_proxies(devices_clock) as (_, first, second):
        put = second.store.writes.put_object

        async def overtaken(*arguments):
            info = await put(*arguments)
            await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
            return info

        monkeypatch.setattr(second.store.writes, "put_object", overtaken)
        with pytest.raises(Unavailable, match="versioning was changed"):
            await second.store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"new"), PutObjectRequest())


async def test_a_deletion_under_way_obeys_a_legal_hold_in_a_newly_locked_bucket(devices_clock, monkeypatch):
    """It has read the version, and the bucket's settings, before either was locked."""
    async with two_proxies(devices_clock) as (_, first, second):
        await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
        info = await second.store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"held"), PutObjectRequest())
        commits, version = second.store.writes._commits, f"versionId={info.version}"
        find = commits.find_entry_to_delete

        async def overtaken(*arguments):
            found = await find(*arguments)
            assert (await first.s3("PUT", "/bucket", LOCK, query="object-lock")).status == 200
            assert (await first.s3("PUT", "/bucket/key", HOLD, query="legal-hold")).status == 200
            return found

        monkeypatch.setattr(commits, "find_entry_to_delete", overtaken)
        assert (await second.s3("DELETE", "/bucket/key", query=version)).status == 503
        assert (await first.s3("GET", "/bucket/key", query=version)).body == b"held"


async def test_a_deletion_that_took_no_lock_is_not_acknowledged_in_a_newly_locked_bucket(devices_clock, monkeypatch):
    """It can't tell whether a legal hold came before its tombstone."""
    async with two_proxies(devices_clock) as (_, first, second):
        await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
        info = await second.store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"new"), PutObjectRequest())
        commits = second.store.writes._commits
        put = commits.put_tombstone

        async def overtaken(*arguments):
            done = await put(*arguments)
            assert (await first.s3("PUT", "/bucket", LOCK, query="object-lock")).status == 200
            return done

        monkeypatch.setattr(commits, "put_tombstone", overtaken)
        assert (await second.s3("DELETE", "/bucket/key", query=f"versionId={info.version}")).status == 503


async def test_a_recall_covers_the_listing_of_versions(devices_clock):
    """The other proxy has seen that of an earlier bucket, and must create it again."""
    async with two_proxies(devices_clock) as (_, first, second):
        await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
        info = await second.store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"new"), PutObjectRequest())
        for version in (info.version, "null"):
            await first.s3("DELETE", "/bucket/key", query=f"versionId={version}")
        assert (await first.s3("DELETE", "/bucket")).status == 204
        await first.s3("PUT", "/bucket")
        await first.s3("PUT", "/bucket", VERSIONS, query="versioning")
        assert (await second.s3("PUT", "/bucket/key", b"again")).status == 200


@pytest.mark.medium
async def test_an_account_is_recalled_too(devices_clock):
    """Its cached settings end, and those of its containers stay."""
    async with two_proxies(devices_clock) as (_, first, second):
        assert second.store.live_settings(ACCOUNT, b"bucket") is not None
        await first.store.catalogs.recall(ACCOUNT, b"", HOUR_S)
        assert second.store.live_settings(ACCOUNT, b"bucket") is None
        assert second.store.cached_settings(ACCOUNT, b"bucket") is not None


async def test_settings_that_were_read_from_disk_without_a_connection_end_with_the_next_one():
    """No recall could reach the process meanwhile."""
    async with small_cluster(3) as small:
        await small.store.create_container(ACCOUNT, b"bucket", {VERSIONING: ENABLED})
        await small.stop(*small.nodes.values())
        await small.store.settings(ACCOUNT, b"bucket")
        assert small.store.cached_settings(ACCOUNT, b"bucket") is not None
        await small.start(small.nodes[A])
        assert small.store.cached_settings(ACCOUNT, b"bucket") is None
