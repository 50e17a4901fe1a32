"""Backups go to another Ringstead or to MinIO, are lost here, and are recovered."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest
from sqlalchemy import delete

from proxy.migration.client import DOCUMENT_BYTES_MAX
from proxy.sites import upload
from proxy.sites.errors import RemoteError
from ringstead.services.controller.replica_buckets import open_bucket
from scheduler.backups.manifest import Manifest, encode
from scheduler.backups.replica import Replica, Trust, choose
from scheduler.records.tables import BACKUPS
from scheduler.records.types import TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests import backups, volumes
from tests.proxy.sites.conftest import minio, peer, plain, plain_or_none, there  # noqa: F401
from tests.scheduler.backups.vault import ENCRYPTED, FORMATS, LISTS, Vault

pytestmark = pytest.mark.slow


@pytest.fixture(params=FORMATS)
async def vault(site, peer, request):  # noqa: F811
    return await Vault(site, peer).fill(request.param)


@pytest.fixture(params=(LISTS, ENCRYPTED))
async def any_vault(site, there, request):  # noqa: F811
    return await Vault(site, there).fill(request.param)


async def test_backups_come_back_into_the_chosen_project(site, any_vault):
    """Each block is fetched once, only GET is sent, a repetition does nothing, and a scan finds the new owner."""
    vault = any_vault
    await vault.lose("first", "second")
    assert "project demo has data" in await site.refused(vault.recover(vault.first, project="drill"))
    await site.do(volumes.DeleteVolume("data", "demo"))
    for found in await vault.survey():
        await site.do(vault.recover(found.record, project="drill", locked_until_s=1e10, schedule_id="gone"))
    assert (vault.fetched_count, {method for method, _ in vault.requests}) == (3, {"GET"})
    assert (await site.ask(vault.recover(vault.first, project="drill"))).task_id == 0
    with site.engine.begin() as connection:
        connection.execute(delete(BACKUPS))
    assert "project drill has" in await site.refused(vault.recover(vault.first))
    scanned = (await site.ask(backups.ScanBackups())).found
    assert [(each.project, each.locked_until_s, each.schedule_id) for each in scanned] == [("drill", 0, "")] * 2
    await site.do(backups.RestoreNewVolume("second", "drill", "copy"))
    assert site.read("copy") == vault.content


async def test_only_checked_blocks_make_a_backup(site, any_vault):
    """Junk and delete markers on top are passed over; without a good version no manifest is written."""
    vault, bucket, key = any_vault, any_vault.bucket, any_vault.own_block
    await vault.lose("first", "second")
    good, ((good_id, _),) = await bucket.read(key), await bucket.ids(key)
    junk_id = await bucket.put(key, b"junk")
    await bucket.delete_object(Key=key)
    await bucket.put(f"manifests/{vault.first.source_id}/{vault.first.id}", b"")
    assert await vault.states(verify=True) == ["complete", "complete"]
    await bucket.delete_object(Key=key, VersionId=good_id)
    assert await vault.states(verify=True) == ["complete", "damaged"]
    assert "does not match its checksum" in (await site.attempt(vault.recover(vault.second))).error
    assert [each.state for each in site.records(BackupRecord)] == [BackupState.FAILED]
    assert await site.objects.names("manifests/") == []
    await bucket.delete_object(Key=key, VersionId=junk_id)
    assert [each.problem for each in await vault.survey()] == ["", "it lacks 1 of its blocks"]

    await bucket.put(key, good)
    vault.requests.clear()
    await site.do(vault.recover(vault.second))
    assert vault.fetched_count == 1
    await site.do(backups.VerifyBackup("second", "demo"))


async def test_manifests_are_read_whole_and_checked(site, there):  # noqa: F811
    """One is larger than a remote's answer may be; junk and a manifest under another name are reported as damaged."""
    vault = await Vault(site, there).fill(LISTS)
    source_id = vault.first.source_id
    large = Manifest(replace(vault.second, id="large"), (dict.fromkeys(range(230_000), bytes(32)),), {})
    data = encode(large)
    assert len(data) > DOCUMENT_BYTES_MAX
    no_map = b"ringstead backup 1\n" + hashlib.sha256(b"\x01").digest() + b"\x01"
    for name, body in {"large": data, "moved": encode(vault.manifest), "odd": no_map, "a/b": b"ignored"}.items():
        await vault.bucket.put(f"manifests/{source_id}/{name}", body)
    async with open_bucket(vault.sites, vault.place) as bucket:
        assert await Replica(bucket, source_id).manifest("large") == large
    found = await vault.survey()
    problems = {each.id: each.state for each in found if each.problem}
    assert problems == {"large": "incomplete", "moved": "damaged", "odd": "damaged"}
    assert choose(found, ["data"], [], "demo") == found
    assert choose(found, [source_id], ["first"], "") == found[:1]
    assert choose(found, ["data"], [], "other") == choose(found, ["other"], [], "") == []


async def test_garbage_collection_waits_for_a_recovery(site, vault):
    """The only other backup of a shared block is deleted while the remote is down in the middle of the copy."""
    await vault.lose("second")
    deletions = []

    async def fail_once(target):
        if vault.own_block in target and not deletions:
            deletions.append(await site.ask(backups.DeleteBackup("first", "demo")))
            assert "being read or written" in await site.refused(backups.DeleteBackup("second", "demo"))
            assert (await site.ask(vault.recover(vault.second))).task_id < deletions[0].task_id
            raise RemoteError("the remote does not answer")

    vault.before = fail_once
    with patch.object(upload, "RETRY_DELAYS_S", ()):
        await site.do(vault.recover(vault.second))
    assert site.records(TaskRecord, id=deletions[0].task_id)[0].state is TaskState.DONE
    assert vault.fetched_count == 1
    await site.do(backups.VerifyBackup("second", "demo"))


async def test_a_backup_that_is_here_is_repaired_and_not_replaced(site, vault):
    """Its manifest stays although the bucket has another, and only the lost block is fetched."""
    await vault.bucket.put(f"manifests/{vault.second.source_id}/{vault.second.id}", vault.forged_manifest())
    await site.objects.delete(vault.own_block)
    assert "is missing" in (await site.attempt(backups.VerifyBackup("second", "demo"))).error
    await site.do(vault.recover(vault.second))
    assert (await vault.repository.read_manifest(vault.second.id), vault.fetched_count) == (vault.manifest, 1)
    assert site.records(BackupRecord, name="second")[0].state is BackupState.AVAILABLE


async def test_a_record_without_data_gets_it_back_with_its_lock(site, vault):
    """As after a restore of the database onto empty disks; but not while deletions follow to that bucket."""
    for name in await site.objects.names(""):
        await site.objects.delete(name)
    until_s = site.tools.now_s() + 3600
    with site.engine.begin() as connection:
        connection.execute(BACKUPS.update().values(locked_until_s=until_s, blocks_locked_until_s=until_s))
    await vault.link(deletions=True)
    assert "--deletions none" in (await site.attempt(vault.recover(vault.second))).error
    await vault.link()
    await site.do(vault.recover(vault.second))
    assert not await site.objects.delete(vault.own_block)
    await site.do(backups.VerifyBackup("second", "demo"))


@pytest.mark.parametrize("format_", [LISTS, ENCRYPTED])
async def test_a_repair_locks_an_object_that_a_locked_backup_shares(site, peer, format_):  # noqa: F811
    """`second` has no lock. Later backups believe that `locked` has locked all that the two share."""
    vault = await Vault(site, peer).fill(format_)
    lost = await site.objects.get(vault.own_block)
    with patch.object(type(site.objects), "lock", AsyncMock()):  # so that the object can be lost
        await site.backup("locked", volume="data", lock_s=3600)
    assert await site.objects.delete(vault.own_block)
    assert "is missing" in (await site.attempt(backups.VerifyBackup("second", "demo"))).error
    await site.do(vault.recover(vault.second))
    assert not await site.objects.delete(vault.own_block)
    assert await site.objects.get(vault.own_block) == lost


async def test_a_forged_manifest_does_not_replace_the_first(vault):
    """Neither a later version counts, nor a replica that is dated before it."""
    name, peer_site = f"manifests/{vault.second.source_id}/{vault.second.id}", vault.bucket
    forged = vault.forged_manifest()
    early = f"{1 << 60:016x}.{1:016x}"
    for headers in ({}, {"x-amz-ringstead-replica": f"version {early} {early}"}):
        assert (await peer_site.world.main("PUT", f"/{peer_site.name}/{name}", forged, headers)).status == 200
    for sites, place in ((vault.sites, vault.place), (peer_site.sites, peer_site.name)):
        trust = Trust(vault.site.objects.key, signs=lambda backup_id, key_id: True)
        async with open_bucket(sites, place) as bucket:
            assert await Replica(bucket, vault.second.source_id, trust).manifest(vault.second.id) == vault.manifest
