"""A site sends versions to a bucket that has deleted them, unless that deletion is on its way."""

from unittest.mock import patch

import pytest

from proxy.sites.errors import RemoteError
from proxy.store.model import Unavailable
from tests.proxy.sites.test_ringstead_target import both_ways
from tests.proxy.sites.test_work import down, linked


async def empty(site, key="k"):
    for version, _ in await site.ids(key):
        await site.delete_object(Key=key, VersionId=version)


async def repair(site):
    found = await site.differences(repair=True)
    await site.replicate(compare=True)
    return [finding for _, finding in found]


@pytest.mark.parametrize("versions", [True, False])
async def test_a_repair_refills_an_emptied_bucket(here, peer, versions):
    """Versions, markers, parts, tags and dates come back. Until then the link is failing, and no comparison sends them."""
    await linked(here, peer, versions=versions, delete_markers=versions)
    await here.put("k", b"1")
    await here.delete_object(Key="k")
    upload = {"Key": "k", "UploadId": (await here.create_multipart_upload(Key="k", Tagging="a=b"))["UploadId"]}
    part = {"PartNumber": 1, "ETag": (await here.upload_part(**upload, PartNumber=1, Body=b"2"))["ETag"]}
    await here.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    await here.synced()
    before = await here.list_object_versions()
    await empty(here)
    await here.synced()
    await peer.link(here, delete_markers=True)
    await peer.replicate()
    assert (await peer.failed_keys(), await here.history("k")) == (["k"], [])
    await repair(peer)
    after = await here.list_object_versions()
    assert [after.get(rows) for rows in ("Versions", "DeleteMarkers")] == [
        before.get(rows) for rows in ("Versions", "DeleteMarkers")
    ]
    for site in (here, peer):
        await site.synced()
        assert (await site.verified(), await site.differences()) == ("in sync", [])


async def test_a_null_version_is_sent_back_only_when_it_is_gone(here, peer):
    """Its replica has an id, which it keeps."""
    await here.create(versions=False)
    await here.put("k", b"1")
    await here.keep_versions()
    await here.link(peer)
    await here.synced()
    await peer.link(here)
    await peer.synced()
    assert (await peer.verified(), await repair(peer), await here.ids("k")) == ("in sync", [], [("null", False)])
    await empty(here)
    assert await peer.verified() == "failing"
    await repair(peer)
    assert await here.ids("k") == await peer.ids("k")


async def test_a_bucket_that_was_made_again_is_refilled(here, peer):
    """It is another bucket, so the first copy fills it."""
    await linked(here, peer)
    version = await here.put("k", b"1")
    await here.synced()
    await empty(here)
    await here.delete_bucket()
    await peer.link(here)
    await peer.synced()
    assert await here.ids("k") == [(version, False)]


@pytest.mark.parametrize("versions", [True, False])
async def test_a_deletion_on_its_way_is_not_undone(here, peer, versions):
    """A repair leaves what the link in the other direction was asked to delete."""
    await both_ways(here, peer, versions=versions)
    await here.put("k", b"1")
    await here.synced()
    await empty(here)
    assert await repair(peer) == ["being deleted"]
    for site in (here, peer):
        await site.synced()
    assert await here.history("k") == await peer.history("k") == []


async def test_a_locked_copy_comes_back_once_its_deletion_is_called_off(here, peer):
    """The deletion waits for the lock, and the repair waits until the rule no longer replicates deletions."""
    await here.create()
    await peer.create(locks=True)
    await here.link(peer, deletions=True)
    await here.put("k", b"1")
    await here.synced()
    await peer.put_object_legal_hold(Key="k", LegalHold={"Status": "ON"})
    await empty(here)
    await here.synced()
    await here.put_object_lock_configuration(ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    await peer.link(here)
    assert await repair(peer) == ["being deleted"]
    await here.link(peer)
    await repair(peer)
    assert await here.history("k") == [b"1"]


@pytest.mark.parametrize("versions", [True, False])
async def test_a_repeated_refill_does_not_undo_a_later_deletion(here, peer, versions):
    """Its answer is lost, and a client deletes the version again before the retry."""
    await linked(here, peer, versions=versions)
    await here.put("k", b"1")
    await here.synced()
    await empty(here)
    await peer.link(here)

    async def lose(send, method, target):
        reply = await send()
        if method == "PUT":
            peer.around = down
            raise RemoteError("the remote has closed the connection")
        return reply

    with patch.object(peer, "around", lose):
        await repair(peer)
    assert await here.history("k") == [b"1"]
    await empty(here)
    await peer.replicate()
    assert (await peer.failed_keys(), await here.history("k")) == (["k"], [])
    peer.requests.clear()
    await peer.replicate(compare=True)
    assert "PUT" not in dict(peer.requests)


@pytest.mark.parametrize("versions", [True, False])
async def test_deleting_the_replica_too_ends_the_failure(here, peer, versions):
    """With a rule in each direction that replicates no deletions."""
    await linked(here, peer, versions=versions)
    await peer.link(here)
    await here.put("k", b"1")
    await here.synced()
    await empty(here)
    await here.synced()
    await peer.replicate(compare=True)
    assert await peer.failed_keys() == ["k"]
    await empty(peer)
    await peer.synced()


@pytest.mark.parametrize("versions", [True, False])
async def test_a_comparison_does_not_undo_the_deletion_of_a_replica(here, peer, versions):
    """It finds the copy missing while the deletion is on its way back. A repair leaves it too."""
    await both_ways(here, peer, versions=versions)
    await here.put("k", b"1")
    await here.synced()
    await empty(peer)
    await here.replicate(compare=True)
    assert (await here.failed_keys(), await peer.history("k")) == (["k"], [])
    assert await repair(here) == ["being deleted"]
    for site in (peer, here):
        await site.synced()
    assert await here.history("k") == await peer.history("k") == []


@pytest.mark.parametrize("versions", [True, False])
async def test_a_deleted_replica_comes_back_once_its_deletion_is_called_off(here, peer, versions):
    await both_ways(here, peer, versions=versions)
    await here.put("k", b"1")
    await here.synced()
    await empty(peer)
    await here.replicate(compare=True)
    await peer.link(here)
    assert await repair(here) == ["missing"]
    for site in (peer, here):
        await site.synced()
    assert await here.history("k") == await peer.history("k") == [b"1"]


async def test_a_target_without_permits_gets_its_lost_copy(here, peer):
    """Releases before refills ignore the question."""
    await linked(here, peer)
    await here.put("k", b"1")
    await here.synced()
    await empty(peer)
    with patch("proxy.s3.objects.replicas.PERMIT", ""):
        await here.synced(compare=True)
    assert await peer.history("k") == [b"1"]


async def test_a_lost_copy_keeps_failing_while_the_target_refuses_to_give_permits(here, peer):
    """A retry must not take the ledger's row for the copy."""
    await linked(here, peer)
    await here.put("k", b"1")
    await here.synced()
    await empty(peer)
    with patch("proxy.s3.objects.replicas.refill_permit", side_effect=Unavailable("too few devices answer")):
        await here.replicate(compare=True)
        await here.replicate()
    assert (await here.failed_keys(), await here.status_header("k")) == (["k"], "FAILED")
    await here.synced(compare=True)
    assert await peer.history("k") == [b"1"]


async def test_a_locked_original_gets_its_deleted_replica_back(here, peer):
    """The deletion that comes back is refused, so waiting for it would leave one copy while the lock lasts."""
    await both_ways(here, peer, locks=True)
    await here.put("k", b"1", ObjectLockLegalHoldStatus="ON")
    await here.synced()
    await peer.put_object_legal_hold(Key="k", LegalHold={"Status": "OFF"})
    await empty(peer)
    await peer.replicate()
    await here.synced(compare=True)
    await peer.synced()
    assert await here.history("k") == await peer.history("k") == [b"1"]
