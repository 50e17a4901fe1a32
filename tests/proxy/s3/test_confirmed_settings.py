"""Rights and writes follow only settings that a majority has confirmed."""

from __future__ import annotations

import hmac
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import trio

from proxy.s3.settings import S3Settings
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK
from proxy.store.bucket_settings.settings import ENABLED, POLICY, READ_ACL, SUSPENDED, VERSIONING
from proxy.store.listings.catalogs import Catalogs, items_of
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import PutObjectRequest, Unavailable
from proxy.store.names import CONTAINER, ObjectName, account_key, container_key
from proxy.store.streams import BytesBody
from proxy.website import Websites
from storage_node.wire.operations import PutCatalog
from tests.proxy.s3.client import s3_world
from tests.proxy.s3.cut_site import ACCOUNT, cut_site
from tests.proxy.s3.steps import keep_versions
from tests.proxy.store.records.site import A, B, C

BUCKET = container_key(ACCOUNT, b"bucket")
PUBLIC = (
    b'{"Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket/*"}]}'
)
VERSIONS = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
ENCRYPTION = b"""<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>
<SSEAlgorithm>AES256</SSEAlgorithm>
</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"""
LOCK = b"""<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>
<Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""
BLOCK = b"<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>"
WEBSITE = b"<WebsiteConfiguration><IndexDocument><Suffix>key</Suffix></IndexDocument></WebsiteConfiguration>"
LATER_S = CACHE_S + 0.001
SIGNED = (
    "/v1/AUTH_main/bucket/key?temp_url_expires=9999999999&temp_url_sig="
    + hmac.digest(b"secret", b"GET\n9999999999\n/v1/AUTH_main/bucket/key", "sha256").hex()
)


@asynccontextmanager
async def with_bucket(devices=3):
    """A site with `bucket/key`, and the proxy that made it."""
    async with cut_site(devices) as site:
        first = await site.front()
        assert (await first.s3("PUT", "/bucket")).status == 200
        assert (await first.s3("PUT", "/bucket/key", b"old")).status == 200
        yield site, first


async def on_one_device(store, device, items):
    """What a failed change of settings leaves behind."""
    placement, done = store.cluster.place(BUCKET), trio.Event()
    stamp = store.cluster.clock.stamp()
    changes = {name.encode(): (value.encode(), stamp) for name, value in items.items()}
    operation = PutCatalog(CONTAINER, placement.hash, BUCKET, stamp, changes, False)
    store.cluster.replicas[device].client.submit(operation, lambda _: done.set(), 60)
    await done.wait()


async def test_a_minority_does_not_bring_back_public_access():
    """Policy, Swift ACL, signed URL and website answer 503 on the replica that missed their end, and the owner reads on."""
    async with with_bucket() as (site, first):
        await first.s3("PUT", "/bucket", PUBLIC, query="policy")
        await first.s3("PUT", "/bucket", WEBSITE, query="website")
        await first.store.update_container(ACCOUNT, b"bucket", {READ_ACL: ".r:*", "meta:temp-url-key": "secret"})
        websites = Websites(first.store, first.s3.app.handle, ["web"])

        async def statuses():
            page = await websites.handle(first.s3.request("GET", "/", b"", {"host": "bucket.web"}, sign=False))
            s3, swift = await first.s3("GET", "/bucket/key", sign=False), await first.swift(SIGNED.partition("?")[0])
            return {s3.status, swift.status, (await first.swift(SIGNED)).status, page.status}

        assert await statuses() == {200}
        other = await site.front(without=[C])
        await other.store.update_container(ACCOUNT, b"bucket", {POLICY: "", READ_ACL: "", "meta:temp-url-key": ""})
        await site.stop(A, B)
        site.elapsed_s += LATER_S
        read = await first.s3("GET", "/bucket/key")
        assert (read.body, read.headers["x-ringstead-consistency"]) == (b"old", "degraded")
        listing = await first.s3("GET", "/bucket")
        assert (listing.texts("Contents/Key"), listing.headers["x-ringstead-consistency"]) == (["key"], "degraded")
        assert await statuses() == {503}


@pytest.mark.slow
@pytest.mark.parametrize("change", ["key", "deletion"])
async def test_a_minority_does_not_bring_back_an_accounts_settings(change):
    """A removed key for signed URLs and a deleted account stay revoked where only the account's majority is away."""
    async with with_bucket(9) as (site, first):
        await first.store.update_account(ACCOUNT, {"meta:temp-url-key": "secret"})
        await first.store.update_container(ACCOUNT, b"bucket", {POLICY: PUBLIC.decode()})
        *majority, behind = site.devices_of(account_key(ACCOUNT))
        other, cut = await site.front(without=[behind]), await site.front(without=majority)
        assert await cut.store.settings(ACCOUNT, b"bucket")
        if change == "key":
            await other.store.update_account(ACCOUNT, {"meta:temp-url-key": ""})
        else:
            await other.store.delete_account(ACCOUNT)
        with pytest.raises(Unavailable):
            await cut.store.ensure_account(ACCOUNT)
        assert (await cut.swift(SIGNED)).status == (await cut.swift(SIGNED.partition("?")[0])).status == 503
        assert (await cut.s3("GET", "/bucket/key")).body == b"old"


async def test_a_minority_does_not_bring_back_an_objects_acl():
    """The bucket's settings are confirmed, but the only replica of the object at hand missed that it is private now."""
    async with with_bucket() as (site, first):
        await first.s3("PUT", "/bucket/key", b"old", {"x-amz-acl": "public-read"})
        assert (await first.s3("GET", "/bucket/key", sign=False)).status == 200
        other = await site.front(without=[C])
        assert (await other.s3("PUT", "/bucket/key", headers={"x-amz-acl": "private"}, query="acl")).status == 200
        await site.stop(A, B)
        confirmed = first.store.cached_settings(ACCOUNT, b"bucket")

        async def settings(*_, **__):
            return confirmed

        first.store.settings = settings
        assert (await first.s3("GET", "/bucket/key", sign=False)).status == 503


@pytest.mark.slow
async def test_nothing_is_written_or_denied_by_the_settings_of_a_minority():
    """Handoffs would take the write, but the bucket may keep versions by now; and a 404 could hide such a version."""
    async with with_bucket(6) as (site, _):
        *majority, behind = site.devices_of(BUCKET)
        other, cut = await site.front(without=[behind]), await site.front(without=majority)
        await keep_versions(other.s3)
        keys = (f"k{number}" for number in range(100))
        key = next(one for one in keys if not {*majority} <= {*site.devices_of(BUCKET + b"/" + one.encode())})
        await other.s3("PUT", f"/bucket/{key}", b"version")
        for method, path in (("PUT", "/bucket/key"), ("DELETE", "/bucket/key"), ("GET", f"/bucket/{key}")):
            assert (await cut.s3(method, path)).status == 503
        with pytest.raises(Unavailable):
            await cut.store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"new"), PutObjectRequest())


async def test_handoffs_do_not_acknowledge_a_change_of_settings():
    """The primaries that missed it would go on confirming the old settings."""
    async with with_bucket(6) as (site, first):
        cut = await site.front(without=site.devices_of(BUCKET)[:2])
        await cut.store.put_row(
            *ObjectName(ACCOUNT, b"bucket", b"row"), 1, 0, 0, b"", deleted=True
        )  # copies the bucket
        with pytest.raises(Unavailable):
            await cut.store.update_container(ACCOUNT, b"bucket", {VERSIONING: ENABLED})
        with pytest.raises(Unavailable):
            await cut.store.create_container(ACCOUNT, b"bucket", {VERSIONING: ENABLED})
        assert not (await first.store.settings(ACCOUNT, b"bucket")).versioning


async def test_a_slow_clock_revokes_what_a_fast_one_gave():
    """A change replaces the settings that it found, whatever time the proxy has."""
    async with with_bucket() as (site, _):
        fast, slow = await site.front(ahead_s=600), await site.front()
        await fast.s3("PUT", "/bucket", PUBLIC, query="policy")
        assert (await slow.s3("DELETE", "/bucket", query="policy")).status == 204
        assert (await (await site.front()).s3("GET", "/bucket/key", sign=False)).status == 403


async def test_a_confirmation_counts_from_the_start_of_its_read(monkeypatch):
    """An answer that was under way while the settings changed does not extend the old ones."""
    async with with_bucket() as (site, first):
        find = first.store.catalogs._replicas_of

        async def stalled(*arguments):
            found = await find(*arguments)
            site.elapsed_s += LATER_S
            return found

        monkeypatch.setattr(first.store.catalogs, "_replicas_of", stalled)
        await first.store.head_container(ACCOUNT, b"bucket")
        assert first.store.cached_settings(ACCOUNT, b"bucket") is None


async def test_a_failed_change_holds_for_all_once_a_proxy_follows_it():
    """Settings that one replica has are written back, so another majority confirms them too."""
    async with with_bucket() as (site, first):
        await on_one_device(first.store, A, {VERSIONING: ENABLED})
        assert (await (await site.proxy(A, B)).settings(ACCOUNT, b"bucket")).versioning == ENABLED
        assert items_of(await (await site.proxy(B, C)).certain_catalog(CONTAINER, BUCKET))[VERSIONING] == ENABLED


async def test_object_lock_keeps_versioning_enabled():
    """A request to suspend that raced with the lock does not turn versions and retention off."""
    async with with_bucket() as (_, first):
        await first.store.update_container(ACCOUNT, b"bucket", {VERSIONING: SUSPENDED, OBJECT_LOCK: "Enabled"})
        assert (await first.s3("GET", "/bucket", query="versioning")).text("Status") == ENABLED
        assert (await first.s3("PUT", "/bucket/key", b"new")).headers["x-amz-version-id"] != "null"


async def test_a_write_that_outlasts_its_settings_is_checked_again():
    """An upload is not acknowledged as plaintext after the default encryption was; an unchanged bucket lets it pass."""
    async with with_bucket() as (site, first):
        other = await site.front()

        class Slow(BytesBody):
            change = False

            async def read(self):
                if self.change:
                    self.change = False
                    assert (await other.s3("PUT", "/bucket", ENCRYPTION, query="encryption")).status == 200
                site.elapsed_s += LATER_S
                return await super().read()

        await first.store.put_object(ACCOUNT, b"bucket", b"key", Slow(b"new"), PutObjectRequest())
        body = Slow(b"new")
        body.change = True
        with pytest.raises(Unavailable, match="default encryption was changed"):
            await first.store.put_object(ACCOUNT, b"bucket", b"key", body, PutObjectRequest())


@pytest.mark.parametrize(
    ("method", "query", "document", "waits"),
    [
        ("PUT", "versioning", VERSIONS, 2),
        ("PUT", "versioning", VERSIONS.replace(b"Enabled", b"Suspended"), 2),
        ("PUT", "encryption", ENCRYPTION, 2),
        ("DELETE", "encryption", b"", 2),
        ("PUT", "object-lock", LOCK, 2),
        ("PUT", "publicAccessBlock", BLOCK, 2),
        ("PUT", "policy", PUBLIC, 1),
        ("PUT", "policy", PUBLIC.replace(b"Allow", b"Deny"), 2),
        ("DELETE", "policy", b"", 2),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_repeated_change_waits_for_all_proxies(monkeypatch, method, query, document, waits):
    """Each attempt recalls the cached settings. Only a first policy that just allows returns at once."""
    recall = AsyncMock()
    monkeypatch.setattr(Catalogs, "recall", recall)
    async with s3_world(S3Settings()) as world:
        await world.store.update_container(ACCOUNT, b"bucket", {VERSIONING: ENABLED})
        for _ in range(2):
            assert (await world.main(method, "/bucket", document, query=query)).status in (200, 204)
    assert [call.args for call in recall.await_args_list if call.args[-1]] == [(ACCOUNT, b"bucket", CACHE_S)] * waits


async def test_a_repeated_creation_with_object_lock_waits_for_all_proxies(monkeypatch):
    """Some proxy may still know the earlier bucket of that name, which had no lock."""
    recall = AsyncMock()
    monkeypatch.setattr(Catalogs, "recall", recall)
    async with s3_world(S3Settings()) as world:
        assert (await world.main("DELETE", "/bucket")).status == 204
        for _ in range(2):
            assert (await world.main("PUT", "/bucket", b"", {"x-amz-bucket-object-lock-enabled": "true"})).status == 200
    assert [call.args for call in recall.await_args_list] == [(ACCOUNT, b"bucket", CACHE_S)] * 2


async def test_a_new_bucket_does_not_inherit_a_policy_that_was_stamped_in_the_future():
    """Replica A misses the deletion, and still has the policy that a proxy with a fast clock set."""
    async with with_bucket() as (site, _):
        fast, owner = await site.front(ahead_s=600), await site.front(without=[A])
        assert (await fast.s3("PUT", "/bucket", PUBLIC, query="policy")).status == 204
        for method, path in (("DELETE", "/bucket/key"), ("DELETE", "/bucket"), ("PUT", "/bucket")):
            assert (await owner.s3(method, path)).status in (200, 204)
        assert (await owner.s3("PUT", "/bucket/key", b"private")).status == 200
        reader = await site.front(without=[C])
        assert (await reader.s3("GET", "/bucket/key", sign=False)).status == 403
