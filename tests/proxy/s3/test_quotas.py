"""Quotas, as S3 clients meet them."""

import pytest
import trio

from proxy.store.model import Manifest, PutObjectRequest, QuotaExceeded, Segment
from tests.proxy.s3.steps import begin_upload, contents, keep_versions


@pytest.fixture(params=["bucket", "project"])
async def s3(request, world):
    """A client that may store 100 bytes in three objects."""
    if request.param == "bucket":
        await world.store.update_container("AUTH_main", b"bucket", {"meta:quota-bytes": "100", "meta:quota-count": "3"})
    else:
        await world.store.update_account("AUTH_main", {"sys:quota-bytes": "100", "sys:quota-count": "3"})
    return world.main


async def test_the_limit_is_exact(s3):
    """The last byte fits and the next does not; overwriting and deleting make room at once."""
    assert (await s3("PUT", "/bucket/a", bytes(100))).status == 200
    refused = await s3("PUT", "/bucket/b", b"x")
    assert (refused.status, refused.code) == (403, "QuotaExceeded")
    assert (await s3("PUT", "/bucket/b", headers={"x-amz-copy-source": "bucket/a"})).code == "QuotaExceeded"
    assert (await s3("PUT", "/bucket/a", bytes(101))).code == "QuotaExceeded"
    assert (await s3("PUT", "/bucket/a", bytes(99))).status == 200
    await s3("DELETE", "/bucket/a")
    assert [(await s3("PUT", f"/bucket/{key}", b"x")).status for key in "abcda"] == [200, 200, 200, 403, 200]


async def test_parallel_uploads_share_the_room(s3):
    """Of many uploads at once, only those that fit are stored."""
    async with trio.open_nursery() as nursery:
        for index in range(20):
            nursery.start_soon(s3, "PUT", f"/bucket/{index}", bytes(40))
    assert len(await contents(s3, "bucket")) == 2


async def test_old_versions_count(s3):
    """Overwriting frees nothing in a bucket with versions, and a full bucket still takes deletions."""
    await keep_versions(s3)
    assert [(await s3("PUT", "/bucket/a", bytes(40))).status for _ in range(3)] == [200, 200, 403]
    assert (await s3("DELETE", "/bucket/a")).status == 204


async def test_parts_count_once(s3):
    """An unfinished upload takes room, and no more when it is completed."""
    complete = await begin_upload(s3, "/bucket/a", bytes(60))
    assert (await s3("PUT", "/bucket/b", bytes(41))).code == "QuotaExceeded"
    assert (await complete()).status == 200
    assert (await s3("PUT", "/bucket/b", bytes(40))).status == 200


async def test_a_body_without_length_is_cut_off(world, s3):
    """A chunked upload fails where it passes the quota, and leaves its room free."""

    class Endless:
        length = None

        async def read(self):
            return bytes(30)

    await s3("HEAD", "/bucket")
    with pytest.raises(QuotaExceeded):
        await world.store.put_object("AUTH_main", b"bucket", b"a", Endless(), PutObjectRequest())
    assert (await s3("PUT", "/bucket/b", bytes(100))).status == 200


async def test_a_static_large_object_must_fit(world, s3):
    """Swift's manifests are admitted at the size at which they are counted."""
    etag = (await s3("PUT", "/bucket/segment", bytes(40))).headers["etag"].strip('"')
    large = (
        Manifest((Segment("AUTH_main", b"bucket", b"segment", 40, etag),), owned=False),
        etag,
        40,
        PutObjectRequest(),
    )
    for _ in range(2):
        await world.store.put_manifest("AUTH_main", b"bucket", b"a", *large)
    with pytest.raises(QuotaExceeded):
        await world.store.put_manifest("AUTH_main", b"bucket", b"b", *large)
