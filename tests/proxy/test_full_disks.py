"""A cluster whose disks are full takes no data, and every way of deleting works."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import orjson
import pytest
import trio
from botocore.exceptions import ClientError

from proxy.removal.deleted_accounts import DeletedAccounts
from proxy.store.bucket_settings.lifecycle import Rule
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.events.targets import Target
from proxy.store.model import InsufficientStorage, ListQuery, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.streams import BytesBody
from proxy.store.upload_names import parts_container
from proxy.store.writes import object_commits
from ringstead.services.controller.images import SEGMENTS
from storage_node.device import device as device_module
from storage_node.device.settings import MIB
from tests.proxy.removal.test_expiry import ACCOUNT, names, put
from tests.proxy.s3.steps import unpaced
from tests.proxy.swift.conftest import cloud as cloud
from tests.replicator.daemons.test_collector import until_nothing_is_left
from tests.replicator.daemons.test_lifecycle import world as lifecycle_world
from tests.support import bodies
from tests.support.fragment_daemons import daemon_node
from tests.support.sites import running_site
from tests.support.small_cluster import SmallCluster, small_cluster

FULL, ONLY_DELETIONS = 90 * MIB, 55 * MIB
"""Free bytes, with a reserve from 100 MiB down to 50 MiB."""


@pytest.fixture
def fill(monkeypatch):
    """A function that leaves a cluster's disks so many free bytes."""
    monkeypatch.setattr(device_module, "ROOM_CHECK_MS", 0)

    def leave(small: SmallCluster, free_bytes: int = FULL) -> None:
        for node in small.nodes.values():
            device = node.device
            device.settings = replace(device.settings, free_bytes_min=100 * MIB, free_bytes_min_delete=50 * MIB)
            monkeypatch.setattr(device._disk, "free_bytes", lambda _: (1 << 40, free_bytes))

    return leave


async def begin(site, key):
    upload = {"Key": key, "UploadId": (await site.create_multipart_upload(Key=key))["UploadId"]}
    etag = (await site.upload_part(**upload, PartNumber=1, Body=b"part"))["ETag"]
    return upload, {"Parts": [{"PartNumber": 1, "ETag": etag}]}


async def in_parts(site, key):
    upload, parts = await begin(site, key)
    return await site.complete_multipart_upload(**upload, MultipartUpload=parts)


async def until_no_parts(site):
    account, bucket = site.place
    with trio.fail_after(30):
        while (await site.store.list_objects(account, parts_container(bucket), ListQuery())).items:
            await trio.sleep(0.01)


async def keys(site):
    return [one["Key"] for one in (await site.list_objects_v2()).get("Contents", ())]


async def test_multipart_objects_uploads_and_buckets_are_deleted_with_the_last_of_the_reserve(fill):
    """Their parts go, the events are queued, and the other site hears of it, though no queue or note existed before."""
    async with running_site() as site, running_site() as other:
        for one in (site, other):
            await one.create(versions=False)
        await site.link(other, deletions=True)
        for key in ("one", "two"):
            await in_parts(site, key)
        upload, _ = await begin(site, "unfinished")
        await site.synced()
        await site.store.events.targets.put(Target("hook", "http://example", (), b""))
        rule = {"QueueArn": "arn:aws:sqs:::hook", "Events": ["s3:ObjectRemoved:*"]}
        await site.put_bucket_notification_configuration(
            NotificationConfiguration={"QueueConfigurations": [rule]}, SkipDestinationValidation=True
        )
        for one in (site, other):
            fill(one.world.small, ONLY_DELETIONS)
        await site.delete_object(Key="one")
        assert "Errors" not in await site.delete_objects(Delete={"Objects": [{"Key": "two"}]})
        await site.abort_multipart_upload(**upload)
        await until_no_parts(site)
        assert await site.store.events.targets.queue("hook").count() == 2
        await site.synced()
        assert await keys(site) == await keys(other) == []
        await site.delete_bucket()


async def test_a_manifest_that_is_too_large_for_a_note_is_deleted_with_its_parts(fill, monkeypatch):
    """Its note would be a bulk transfer, which a full device refuses."""
    async with running_site() as site:
        await site.create(versions=False)
        await in_parts(site, "key")
        fill(site.world.small)
        monkeypatch.setattr(object_commits, "SMALL_BYTES_MAX", 16)
        await site.delete_object(Key="key")
        await until_no_parts(site)


@pytest.mark.parametrize("status", ["Enabled", "Suspended"])
async def test_markers_are_added_and_versions_are_deleted(fill, status):
    """The listing shows the previous version again, also where versioning began when the disks were full."""
    async with running_site() as site:
        await site.create(versions=False)
        await site.put("null", b"data")
        fill(site.world.small)
        await site.keep_versions(status)
        marker = await site.delete_object(Key="null")
        assert await keys(site) == []
        await site.delete_object(Key="null", VersionId=marker["VersionId"])
        assert await keys(site) == ["null"] * (status == "Enabled")


async def test_locks_are_lifted_and_the_versions_deleted(fill):
    """A legal hold and a governance retention do not make a full cluster keep a version."""
    async with running_site() as site:
        await site.create(locks=True)
        await site.put("key", b"older")
        version = {"Key": "key", "VersionId": (await in_parts(site, "key"))["VersionId"]}
        await site.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
        await site.put_object_retention(**version, Retention=retention)
        fill(site.world.small)
        await site.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
        await site.put_object_retention(**version, Retention={}, BypassGovernanceRetention=True)
        fill(site.world.small, ONLY_DELETIONS)
        await site.delete_object(**version)
        await until_no_parts(site)
        assert [one["Size"] for one in (await site.list_objects_v2())["Contents"]] == [len(b"older")]


async def test_clients_store_nothing_in_the_reserve(fill):
    """No object, empty or not, no version, upload, part, bucket, image or large metadata; and markers stop early."""
    async with running_site() as site:
        await site.create()
        await site.put("key", b"data")
        upload, parts = await begin(site, "unfinished")
        await site.store.create_container(".ringstead", SEGMENTS, {})
        fill(site.world.small)
        tags = {f"tag{number}": "x" * 200 for number in range(5)}
        for request in (
            lambda: site.put("key", b"more"),
            lambda: site.put("empty"),
            lambda: site.create_multipart_upload(Key="key"),
            lambda: site.upload_part(**upload, PartNumber=2, Body=b"part"),
            lambda: site.complete_multipart_upload(**upload, MultipartUpload=parts),
            lambda: site.set_tags("key", tags),
        ):
            with pytest.raises(ClientError, match="storage is full"):
                await request()
        with pytest.raises(InsufficientStorage):
            await site.store.create_container(site.place[0], b"another", {})
        with pytest.raises(InsufficientStorage):
            await site.store.put_row(
                *site.place, b"its object is elsewhere", site.store.cluster.clock.stamp(), 0, 1, b""
            )
        with pytest.raises(InsufficientStorage):
            await site.store.put_object(".ringstead", SEGMENTS, b"image", BytesBody(b"data"), PutObjectRequest())
        fill(site.world.small, ONLY_DELETIONS)
        with pytest.raises(ClientError, match="storage is full"):
            await site.delete_object(Key="key")
        await site.abort_multipart_upload(**upload)


async def test_a_lifecycle_rule_is_set_and_carried_out(fill):
    """It puts a marker above a version, and later removes both."""
    async with lifecycle_world() as it:
        await it.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        await put(it.store, b"key", PutObjectRequest())
        fill(it.small)
        await it.rule(Rule("all", days=1, noncurrent_days=1))
        lifecycle = it.lifecycle()
        for day in (2, 4, 6):
            it.days_later(day)
            await lifecycle.poll()
        assert (await names(it.store), lifecycle.statistics().failed) == ([], 0)
        await it.store.delete_container(ACCOUNT, b"c")


async def test_swift_deletes_large_objects_in_bulk_by_expiry_and_by_account(fill, cloud):
    """Each of these works, and the reaper empties the account."""
    for name in ("segment", "bulk", "expiring"):
        await cloud.put(f"c/{name}")
    await cloud.put("c/large?multipart-manifest=put", orjson.dumps([{"path": "/c/segment"}]))
    fill(cloud.cluster)
    await cloud.ask("DELETE", "c/large?multipart-manifest=delete")
    await cloud.ask("POST", "?bulk-delete", b"/c/bulk", content_type="text/plain")
    assert await cloud.names("c") == ["expiring"]
    assert (await cloud.ask("POST", "c/expiring", x_delete_after="60")).status == 202
    assert (await cloud.ask("DELETE", "/v1/AUTH_science", by="root")).status == 204
    accounts = DeletedAccounts(cloud.store, cloud.store.now_us)
    (deleted,) = await accounts.pending()
    assert await accounts.remove(deleted, unpaced, lambda *_: None)


@pytest.mark.parametrize("header", ["x_history_location", "x_versions_location"])
async def test_a_deletion_that_would_copy_to_or_from_an_archive_names_the_way_out(fill, cloud, header):
    """The object stays, and both remedies work."""
    await cloud.ask("PUT", "archive")
    await cloud.ask("POST", "c", **{header: "archive"})
    for data in (b"old", b"new"):
        await cloud.put("c/o", data)
    fill(cloud.cluster)
    refused = await cloud.ask("DELETE", "c/o")
    assert (refused.status, b"turn archiving off" in refused.body) == (507, True)
    assert (await cloud.ask("GET", "c/o")).body == b"new"
    (archived,) = await cloud.names("archive")
    assert (await cloud.ask("DELETE", f"archive/{archived}")).status == 204
    assert (await cloud.ask("POST", "c", **{header: ""})).status == 204
    assert (await cloud.ask("DELETE", "c/o")).status == 204


async def test_the_fragments_of_a_deleted_object_are_freed(fill):
    """The collector needs no more room than a deletion."""
    async with small_cluster() as small, daemon_node(small) as node:
        await bodies.make_bucket(small)
        await bodies.put(small, b"o", os.urandom(MIB))
        fill(small, ONLY_DELETIONS)
        await small.store.delete_object(bodies.ACCOUNT, bodies.BUCKET, b"o")
        await until_nothing_is_left(small, node)


async def test_a_full_replica_gets_the_markers_settings_and_records_that_it_missed(fill):
    """The replicator may copy into the reserve what proxies may write there."""
    async with small_cluster(3, local=False) as small, daemon_node(small) as node:
        store, late = small.store, small.nodes[0]
        await store.create_container(ACCOUNT, b"c", {})
        await put(store, b"key", PutObjectRequest())
        await node.replicator.run_round()
        fill(small)
        await small.stop(late)
        await store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        await store.delete_object(ACCOUNT, b"c", b"key")
        await store.records.replace(ObjectName(".ringstead", b"\x00leases", b"one"), "", b"holder")
        await small.start(late)
        fill(small)
        await node.notice(small)
        for _ in range(2):
            await node.replicator.run_round()
        figures = [one.device.statistics() for one in small.nodes.values()]
        assert len({(one.object_count, one.container_count, one.row_count) for one in figures}) == 1
