"""Receipts of lifecycle rules, and who may ask the import's queries."""

from __future__ import annotations

import pytest

from proxy.removal.expiry import Expiry
from proxy.s3.acls import Acls
from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.expired_copies import RECEIPT_S, store_receipt
from proxy.store.listings.expiry_queue import SHARD_COUNT
from proxy.store.model import Unavailable
from tests.proxy.removal.test_expiry import take
from tests.proxy.s3.buckets.test_versioning import ENABLED
from tests.proxy.s3.client import S3World
from tests.proxy.s3.objects.test_importing import HEADER, IDS

QUERY = "x-amz-ringstead-import-query"
EMPTY = "d41d8cd98f00b204e9800998ecf8427e"
RULES = b"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"""


def asking(text: str) -> dict[str, str]:
    return {HEADER: "object", QUERY: f"ask={text}"}


@pytest.mark.parametrize("stamped", [True, False])
async def test_only_a_rule_leaves_a_receipt(world: S3World, stamped: bool) -> None:
    """There is none for a version that a client deleted or covered, nor in a bucket that no import has stamped."""
    main, store, keys = world.main, world.store, ("untouched", "deleted", "hidden", "overwritten")
    await main("PUT", "/bucket", ENABLED, query="versioning")
    if stamped:
        await main("PUT", "/bucket", headers=asking("stamp"))
    for key in keys:
        await main("PUT", f"/bucket/{key}", b"", {HEADER: IDS[0]})
    await main("DELETE", "/bucket/deleted", query=f"versionId={IDS[0]}")
    await main("DELETE", "/bucket/hidden")
    await main("PUT", "/bucket/overwritten", b"")
    await main("PUT", "/bucket", RULES, query="lifecycle")
    for _ in range(2):
        marker: bytes | None = b""
        while marker is not None:
            marker, *_ = await Expiration(store).expire_page(
                main.user.account, b"bucket", marker, store.now_us() + 9 * DAY_US, take
            )
    assert (await main("GET", "/bucket", query="versions")).texts("Version/Key") == []
    for key in keys:
        answer = await main("HEAD", "/bucket", headers=asking(f"receipt&key={key}&version={IDS[0]}&etag={EMPTY}"))
        assert (answer.headers[QUERY] != "=") == (stamped and key == "untouched"), key


async def test_queries_need_rights_and_sense(world: S3World) -> None:
    """Who may only read and write objects can neither stamp a bucket nor touch its quota; nonsense gets 400."""
    await world.main("PUT", "/bucket", headers={"x-amz-acl": "public-read-write"}, query="acl")
    for method, text in (("PUT", "stamp"), ("PUT", "set-quota&bytes=1"), ("HEAD", "quota")):
        assert (await world.other(method, "/bucket", headers=asking(text))).status == 403
    for method, text in (("HEAD", "stamp"), ("PUT", "set-quota&bytes=-1"), ("HEAD", "receipt&key=a&version=x")):
        assert (await world.main(method, "/bucket", headers=asking(text))).status == 400


async def test_a_receipt_expires(world: S3World) -> None:
    """The queue of expiry removes it, so receipts do not pile up."""
    main, store = world.main, world.store
    await main("PUT", "/bucket", headers=asking("stamp"))
    await main("PUT", "/bucket/key", b"", {HEADER: "object"})
    await main("PUT", "/bucket", RULES, query="lifecycle")
    later_us = store.now_us() + RECEIPT_S * 10**6 + DAY_US
    await Expiration(store).expire_page(main.user.account, b"bucket", b"", later_us, take)
    receipt = asking(f"receipt&key=key&etag={EMPTY}")
    assert (await main("HEAD", "/bucket", headers=receipt)).headers[QUERY] != "="
    for shard in range(SHARD_COUNT):
        for row in await store.expiry_queue.due(shard, 0, later_us // 10**6, b"", 10):
            await Expiry(store, lambda: later_us).settle(row, take)
    assert (await main("HEAD", "/bucket", headers=receipt)).headers[QUERY] == "="


@pytest.mark.parametrize(("versioned", "dies"), [(False, False), (False, True), (True, True)])
async def test_a_clients_deletion_voids_a_receipt(
    world: S3World, monkeypatch: pytest.MonkeyPatch, versioned: bool, dies: bool
) -> None:
    """The client deletes a copy that the daemon did not get to delete, or an object that it wrote afterwards."""
    main, store, version = world.main, world.store, IDS[0] if versioned else "null"

    async def store_and_die(*arguments) -> None:
        await store_receipt(*arguments)
        raise Unavailable("the daemon dies")

    if dies:
        monkeypatch.setattr("proxy.s3.buckets.expiration.store_receipt", store_and_die)
    if versioned:
        await main("PUT", "/bucket", ENABLED, query="versioning")
    await main("PUT", "/bucket", headers=asking("stamp"))
    await main("PUT", "/bucket/key", b"", {HEADER: version if versioned else "object"})
    await main("PUT", "/bucket", RULES, query="lifecycle")
    for _ in range(2):
        marker: bytes | None = b""
        while marker is not None:
            marker, *_ = await Expiration(store).expire_page(
                main.user.account, b"bucket", marker, store.now_us() + 9 * DAY_US, take
            )
    receipt = asking(f"receipt&key=key&version={version}&etag={EMPTY}")
    assert (await main("HEAD", "/bucket", headers=receipt)).headers[QUERY] != "="
    if not dies:
        await main("PUT", "/bucket/key", b"new")
    await main("DELETE", "/bucket/key", query=f"versionId={version}")
    assert (await main("HEAD", "/bucket", headers=receipt)).headers[QUERY] == "="


async def test_an_acl_with_if_match_reaches_no_other_object(world: S3World, monkeypatch: pytest.MonkeyPatch) -> None:
    """An overwrite during the request, or before it, stays private."""
    main, requested = world.main, Acls.requested
    public = {"x-amz-acl": "public-read", "if-match": f'"{EMPTY}"'}

    async def overwrite_first(*arguments):
        monkeypatch.setattr(Acls, "requested", requested)
        await main("PUT", "/bucket/key", b"private")
        return await requested(*arguments)

    await main("PUT", "/bucket/key", b"")
    assert (await main("PUT", "/bucket/key", headers=public, query="acl")).status == 200
    monkeypatch.setattr(Acls, "requested", overwrite_first)
    for _ in range(2):
        assert (await main("PUT", "/bucket/key", headers=public, query="acl")).status == 412
    assert (await world.other("GET", "/bucket/key")).status == 403
