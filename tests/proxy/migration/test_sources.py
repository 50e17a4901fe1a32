"""The record of a source, and a source that is gone."""

from __future__ import annotations

import base64
import socket
import time
from dataclasses import replace
from pathlib import Path

import pytest

from proxy.migration.client import SourceClient
from proxy.migration.read_through import ReadThrough
from proxy.migration.sources import NONCE_BYTES, SourceBucket, seal, unseal
from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.settings import SOURCE
from proxy.store.imported import whiteouts_container
from proxy.store.model import NoSuchObject, SourceUnavailable
from tests.proxy.s3.buckets.test_versioning import ENABLED
from tests.proxy.s3.client import s3_world
from tests.support.minio import KEYS, running_minio
from tests.support.sites import Bucket, running_site

KEY, NONCE = b"k" * 32, bytes(NONCE_BYTES)
RULES = (
    b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration></Rule>"
    b"</LifecycleConfiguration>"
)


def test_a_record_opens_only_where_it_belongs() -> None:
    """It shows no secret, and is useless in another container or cluster."""
    source = SourceBucket("http://127.0.0.1:9000", "old", "access", "the secret")
    sealed = seal(source, KEY, "AUTH_a", b"bucket", NONCE)
    assert unseal(sealed, KEY, "AUTH_a", b"bucket") == source
    assert b"the secret" not in base64.b64decode(sealed) + repr(source).encode()
    for place in ((b"x" * 32, "AUTH_a", b"bucket"), (KEY, "AUTH_b", b"bucket"), (KEY, "AUTH_a", b"other")):
        with pytest.raises(SourceUnavailable):
            unseal(sealed, *place)


async def test_a_source_that_refuses_connections() -> None:
    """Misses are 503 without the address, writes and deletions work, and lifecycle and versioning wait."""
    async with s3_world() as world:
        store, main, account = world.store, world.main, world.main.user.account
        store.reads.source = ReadThrough(store, KEY)
        await main("PUT", "/bucket", RULES, query="lifecycle")
        assert await Expiration(store).rules_version(account, b"bucket")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            source = SourceBucket(f"http://127.0.0.1:{closed.getsockname()[1]}", "old", "access", "secret")
            await store.create_container(account, whiteouts_container(b"bucket"), {})
            await store.update_container(account, b"bucket", {SOURCE: seal(source, KEY, account, b"bucket", NONCE)})
            for path in ("/bucket/key", "/bucket"):
                answer = await main("GET", path)
                assert (answer.status, b"127.0.0.1" in answer.body) == (503, False)
            assert (await main("PUT", "/bucket/key", headers={"if-none-match": "*"})).status == 503
            statuses = [(await main(method, "/bucket/key")).status for method in ("PUT", "GET", "DELETE", "GET")]
            assert statuses == [200, 200, 204, 404]
            assert (await main("PUT", "/bucket", ENABLED, query="versioning")).code == "InvalidBucketState"
            assert not await Expiration(store).rules_version(account, b"bucket")


@pytest.mark.slow
async def test_minio_serves_no_object_under_another_key(tmp_path: Path) -> None:
    """It answers for `/report` with `report`."""
    with running_minio(tmp_path) as minio:
        old = Bucket(f"http://127.0.0.1:{minio.port}", *KEYS.values())
        await old.create(versions=False)
        await old.put("report", b"1")
        client = SourceClient(replace(old.server, bucket=old.name), lambda: time.time_ns() // 1000)
        assert (await client.request("HEAD", b"report", {})).length == 1
        with pytest.raises(NoSuchObject):
            await client.request("HEAD", b"/report", {})


async def test_a_source_with_exact_keys_serves_odd_ones() -> None:
    """Ringstead is one."""
    async with running_site() as old:
        await old.create(versions=False)
        await old.put("/report", b"1")
        client = SourceClient(replace(old.server, bucket=old.name), old.store.now_us)
        assert (await client.request("HEAD", b"/report", {})).length == 1
