"""Replication to another Ringstead cluster and to a real MinIO."""

import random
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, patch

import pytest
import trio

from proxy.s3.buckets.expiration import Expiration
from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.sites import link_run
from proxy.sites.errors import RemoteError
from proxy.sites.transport import Reply
from proxy.store.bucket_settings.settings import SUSPENDED, VERSIONING
from proxy.store.sites.ledger import Ledger
from tests.support.minio import KMS_KEY

MIB = 1024**2


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


async def down(send, method, target):
    raise RemoteError("the remote does not answer")


async def linked(here, there, *, versions=True, locks=False, **rule):
    await here.create(versions=versions, locks=locks)
    await here.link(there, **rule)
    await here.synced()


async def test_existing_and_new_versions_arrive_in_order(here, there):
    """The null version, later versions and delete markers keep their order, and a comparison copies nothing twice."""
    await here.create(versions=False)
    await here.put("k", b"0")
    await here.keep_versions()
    await here.put("k", b"1")
    await here.delete_object(Key="k")
    await here.link(there, delete_markers=True)
    assert (await here.status()).state == "first copy"
    await here.synced()
    for body in (b"2", b"2", b"3"):
        await here.put("k", body)
    assert ((await here.status()).backlog, await here.status_header("k")) == (3, "PENDING")
    await here.synced()
    assert await here.status_header("k") == "COMPLETED"
    await here.synced(compare=True)
    assert await there.history("k") == [b"0", b"1", None, b"2", b"2", b"3"]
    assert await here.differences() == []


async def test_names_headers_and_tags_are_kept(here, there):
    """Odd keys arrive with their headers, and later changes of tags follow."""
    await linked(here, there)
    headers = {"ContentType": "text/x; a=b", "CacheControl": "no-cache", "Metadata": {"a": "two  spaces"}}
    keys = ["ü +%&?#.txt", "folder/", "report", "report/2024.csv"]
    for key in keys:
        await here.put(key, Tagging="a%20b=c%2Bd", **headers)
    await here.synced()
    assert headers.items() <= (await there.head_object(Key=keys[0])).items()
    assert await there.tags(keys[0]) == {"a b": "c+d"}
    await here.set_tags(keys[0], {"new": "1"})
    await here.delete_object_tagging(Key="report")
    assert await here.status_header("report") == "PENDING"
    await here.synced()
    assert (await there.tags(keys[0]), await there.tags("report")) == ({"new": "1"}, {})
    here.requests.clear()
    await here.synced(compare=True)
    assert {method for method, _ in here.requests} <= {"GET", "HEAD"}
    assert await here.differences() == []


@pytest.mark.parametrize("algorithm", ["CRC32", "SHA256", "CRC64NVME"])
async def test_parts_and_checksums_are_kept(here, there, algorithm):
    """A multipart object and a streamed one have the same ETag and checksum at the target."""
    await linked(here, there)
    bodies, name = [random.Random(1).randbytes(5 * MIB), b"end"], f"Checksum{algorithm}"
    begun = await here.create_multipart_upload(Key="parts", ChecksumAlgorithm=algorithm)
    upload, parts = {"Key": "parts", "UploadId": begun["UploadId"]}, []
    for number, body in zip((2, 7), bodies, strict=True):
        part = await here.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm=algorithm)
        parts.append({"PartNumber": number, "ETag": part["ETag"], name: part[name]})
    await here.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    await here.put("whole", bodies[0][:MIB], ChecksumAlgorithm=algorithm)
    await here.synced()
    assert await there.read("parts") == b"".join(bodies)
    for key in ("parts", "whole"):
        ours, theirs = [await side.head_object(Key=key, ChecksumMode="ENABLED") for side in (here, there)]
        assert (ours["ETag"], ours[name]) == (theirs["ETag"], theirs[name])


async def test_encrypted_objects_stay_encrypted(here, there, plain_or_none):
    """SSE-S3 and SSE-KMS use the target's keys."""
    await here.store.keys.create("ours")
    if plain_or_none is None:
        await there.store.keys.create(KMS_KEY)
    await linked(here, there, kms_key=KMS_KEY)
    await here.put("s3", b"x" * MIB, ServerSideEncryption="AES256")
    for body in (b"first", b"secret"):
        await here.put("kms", body, ServerSideEncryption="aws:kms", SSEKMSKeyId="ours")
    await here.synced()
    await here.set_tags("kms", {"a": "b"})
    await here.synced()
    assert (await there.head_object(Key="s3"))["ServerSideEncryption"] == "AES256"
    assert (await there.head_object(Key="kms"))["SSEKMSKeyId"].endswith(KMS_KEY)
    assert (await there.read("s3"), await there.history("kms")) == (b"x" * MIB, [b"first", b"secret"])
    assert await here.differences() == []


@pytest.mark.parametrize(
    ("rule", "expected"),
    [({}, [b"1", b"2"]), ({"delete_markers": True}, [b"1", b"2", None]), ({"deletions": True}, [b"2"])],
)
async def test_deletions_follow_only_by_the_rule(here, there, rule, expected):
    """Delete markers and permanent deletions each need their own switch."""
    await linked(here, there, **rule)
    first = await here.put("k", b"1")
    await here.put("k", b"2")
    await here.synced()
    await here.delete_object(Key="k", VersionId=first)
    marker = (await here.delete_object(Key="k"))["VersionId"]
    await here.synced()
    await here.synced(compare=True)
    assert await there.history("k") == expected
    await here.delete_object(Key="k", VersionId=marker)
    await here.synced()
    assert await there.read("k") == b"2"


@pytest.mark.parametrize(("target_versions", "expected"), [(False, []), (True, [b"1", b"2", None])])
async def test_a_source_without_versions_is_mirrored(here, there, target_versions, expected):
    """Overwrites and deletions follow. A target with versions keeps what they replace."""
    await there.create(versions=target_versions)
    await linked(here, there, versions=False, deletions=True)
    for body in (b"1", b"2"):
        await here.put("k", body)
        await here.put("theirs", body)
        await here.synced()
        assert await there.read("k") == body
    await there.put("theirs", b"written there")
    await here.delete_object(Key="k")
    await here.delete_object(Key="theirs")
    await here.synced()
    assert (await there.history("k"), await there.read("theirs")) == (expected, b"written there")


async def test_an_intruder_cannot_destroy_locked_copies(here, there):
    """Locks grow at the target. Releasing them and deleting the versions at the source changes nothing there."""
    await linked(here, there, locks=True, deletions=True)
    retained = await here.put("retained", b"r", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=in_days(1))
    held = await here.put("held", b"h")
    await here.synced()
    longer = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(2)}
    await here.put_object_retention(Key="retained", Retention=longer)
    await here.put_object_legal_hold(Key="held", LegalHold={"Status": "ON"})
    await here.synced()
    await here.put_object_retention(Key="retained", Retention={}, BypassGovernanceRetention=True)
    await here.put_object_legal_hold(Key="held", LegalHold={"Status": "OFF"})
    await here.synced()
    await here.delete_object(Key="retained", VersionId=retained)
    await here.delete_object(Key="held", VersionId=held)
    await here.synced()
    assert (await there.get_object_retention(Key="retained"))["Retention"] == longer
    assert await there.read("held") == b"h"
    await there.put_object_legal_hold(Key="held", LegalHold={"Status": "OFF"})
    await here.synced(compare=True)
    assert (await there.history("held"), await there.history("retained")) == ([], [b"r"])


async def test_filters_choose_versions(here, there):
    """A version that gets the tag later is copied then, and does not become the current one."""
    await linked(here, there, prefix="in/", tags=(("copy", "yes"),))
    old = await here.put("in/k", b"old")
    await here.put("in/k", b"new", Tagging="copy=yes")
    await here.put("out/k", Tagging="copy=yes")
    await here.synced()
    assert (await there.history("in/k"), await there.history("out/k")) == ([b"new"], [])
    assert await here.status_header("in/k", VersionId=old) is None
    await here.set_tags("in/k", {"copy": "yes"}, VersionId=old)
    await here.synced()
    assert (await there.history("in/k"))[-2:] == [b"old", b"new"]
    assert await here.differences() == []


async def test_lost_answers_make_no_duplicates(here, there):
    """Each write reaches the target, and its answer is lost once."""
    await linked(here, there, delete_markers=True)

    async def lose(send, method, target):
        reply = await send()
        if method in ("PUT", "DELETE"):
            here.around = down
            raise RemoteError("the remote has closed the connection")
        return reply

    around = here.around
    for body in (b"1", None, b"x" * MIB, b"3"):
        await (here.delete_object(Key="k") if body is None else here.put("k", body))
        here.around = lose
        assert await here.replicate() == "the remote does not answer"
        status = await here.status()
        assert (status.state, status.backlog, status.failed_count) == ("blocked", 1, 0)
        here.around = around
        await here.synced()
    assert await there.history("k") == [b"1", None, b"x" * MIB, b"3"]


async def test_a_stalled_upload_does_not_cover_a_later_one(here, there):
    """A request that arrives after its retry and the next version is refused."""
    await linked(here, there)
    await here.put("k", b"0")
    await here.synced()
    stalled = []

    async def stall(send, method, target):
        if method == "PUT" and not stalled:
            stalled.append(send)
            raise RemoteError("the remote does not answer")
        return await send()

    here.around = stall
    for body in (b"1", b"2"):
        await here.put("k", body)
        await here.synced()
    assert (await stalled[0]()).status == 412
    await stalled[0].func.__self__.aclose()
    assert await there.history("k") == [b"0", b"1", b"2"]


async def test_the_comparison_finds_what_no_change_names(here, there):
    """It copies what a dying proxy did not queue, and what the target has lost."""
    await linked(here, there, deletions=True)
    versions = {key: await here.put(key, b"1") for key in ("deleted", "lost", "tagged")}
    await here.synced()
    with patch.object(here.store.changes, "begin", return_value={}):
        await here.put("new", b"1")
        await here.set_tags("tagged", {"a": "b"})
        await here.delete_object(Key="deleted", VersionId=versions["deleted"])
    await there.delete_object(Key="lost", VersionId=(await there.ids("lost"))[0][0])
    expected = [("deleted", "only at target"), ("lost", "missing"), ("new", "missing"), ("tagged", "other tags")]
    assert await here.differences() == expected
    with patch.object(link_run, "KEYS_PER_STEP", 3):
        await here.synced(compare=True)
    assert await here.differences() == []


async def test_copies_are_recognized_without_the_ledger(here, there):
    """A target that has the versions already gets none twice."""
    await linked(here, there, delete_markers=True)
    await here.put("k", b"1")
    await here.put("k", b"2")
    await here.delete_object(Key="k")
    await here.synced()
    await Ledger(here.store.containers, (await here.status()).link.id).clear()
    await here.put("k", b"3")
    await here.synced()
    assert await there.history("k") == [b"1", b"2", None, b"3"]


async def test_a_refused_key_holds_up_no_other(here, peer):
    """It shows as FAILED with the reason, and is copied when the cause is gone."""
    await linked(here, peer)
    around = here.around

    async def refuse(send, method, target):
        error = b"<Error><Code>QuotaExceeded</Code><Message>Full.</Message></Error>"
        return Reply(403, {}, error) if target.endswith("/bad") or method == "POST" else await send()

    here.around = refuse
    await here.put("bad")
    await here.put("good")
    assert await here.replicate() == ""
    status = await here.status()
    assert [(key, one.reason) for key, one in status.failures] == [(b"bad", "the remote answers QuotaExceeded: Full")]
    assert [await here.status_header(key) for key in ("bad", "good")] == ["FAILED", "COMPLETED"]
    here.around = around
    await here.synced()
    assert await peer.status_header("bad") == "REPLICA"


async def test_a_long_transfer_holds_up_no_later_change(here, peer):
    """An object that is written while another is on its way overtakes it."""
    await linked(here, peer)
    arrived = trio.Event()

    async def hold(send, method, target):
        if target.endswith("/long"):
            await here.put("later")
            await arrived.wait()
        reply = await send()
        if target.endswith("/later"):
            arrived.set()
        return reply

    here.around = hold
    await here.put("long")
    await here.synced()
    assert await here.differences() == []


async def test_every_byte_passes_the_limit(here, peer):
    """Small and streamed bodies take their size from the link's bandwidth."""
    limit = AsyncMock(rate_per_s=1_000_000)
    here.limit_of = {1_000_000: limit}.get
    await linked(here, peer, bytes_per_s=1_000_000)
    await here.put("small", b"x" * 100)
    await here.put("large", b"x" * MIB)
    await here.synced()
    assert sum(call.args[0] for call in limit.take.call_args_list) == MIB + 100


async def test_lifecycle_rules_wait_for_the_copy(here, peer):
    """An expired object is deleted only after it was replicated, also during a pause."""
    await linked(here, peer, versions=False)
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    await here.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [rule]})
    await here.put("k", b"1")
    await here.link(peer, enabled=False)
    later_us = int(in_days(5).timestamp() * 1e6)
    for expected in ([b"1"], []):
        await Expiration(here.store).expire_page(*here.place, b"", later_us, trio.lowlevel.checkpoint)
        assert await here.history("k") == expected
        await here.link(peer)
        await here.synced()
    assert await peer.history("k") == [b"1"]


async def test_no_marker_of_a_rule_replaces_a_null_version_before_its_copy(here, peer):
    """While versioning is suspended, that marker would destroy it."""
    await linked(here, peer)
    await here.store.update_container(*here.place, {VERSIONING: SUSPENDED})
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    await here.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [rule]})
    await here.put("k", b"1")
    later_us = int(in_days(5).timestamp() * 1e6)
    expiration, marker = Expiration(here.store), b""
    while marker is not None:
        marker = (await expiration.expire_page(*here.place, marker, later_us, trio.lowlevel.checkpoint)).marker
    assert await here.history("k") == [b"1"]


@pytest.mark.medium
async def test_a_null_copy_stays_while_another_version_shares_it(here, plain):
    """MinIO keeps no versions of a key that ends in a slash."""
    await here.create()
    await here.link(plain, deletions=True)
    first = await here.put("folder/", b"")
    await here.synced()
    await here.put("folder/", b"")
    await here.delete_object(Key="folder/", VersionId=first)
    await here.synced()
    assert await plain.read("folder/") == b""


async def test_a_deleted_bucket_leaves_nothing(here, peer):
    """Its link and its tables go, and the copies stay."""
    await linked(here, peer)
    version = await here.put("k", b"1")
    await here.synced()
    ledger = Ledger(here.store.containers, (await here.status()).link.id)
    await here.delete_object(Key="k", VersionId=version)
    await here.delete_bucket()
    assert await here.replicate() == ""
    assert ((await here.sites.registry.read()).links, await ledger.copies.all(), await ledger.queue.all()) == (
        {},
        [],
        [],
    )
    assert await peer.history("k") == [b"1"]


async def test_versioning_can_be_enabled_later(here, there):
    """The copies become null versions, and still follow their originals."""
    await linked(here, there, versions=False, deletions=True)
    await here.put("k", b"1")
    await here.synced()
    for side in (there, here):
        await side.keep_versions()
    await here.set_tags("k", {"a": "b"})
    await here.put("k", b"2")
    await here.synced(compare=True)
    assert (await there.history("k"), await here.differences()) == ([b"1", b"2"], [])
    await here.delete_object(Key="k", VersionId="null")
    await here.synced()
    assert await there.history("k") == [b"2"]


async def test_what_the_target_may_lack_is_not_completed(here, peer):
    """An object that lost to a later write there, and any copy after the remote was replaced."""
    await linked(here, peer, versions=False)
    await here.put("copied")
    await here.put("k", b"ours")
    await peer.put("k", b"theirs")
    await here.replicate()
    assert [await here.status_header(key) for key in ("copied", "k")] == ["COMPLETED", "FAILED"]
    await here.sites.add_remote(peer.name, peer.server, exists_ok=True)
    assert await here.status_header("copied") == "PENDING"


@pytest.mark.slow
async def test_a_refused_version_does_not_keep_locks_from_a_later_one(here, plain):
    """MinIO has no key for the first version."""
    await here.store.keys.create("ours")
    await linked(here, plain, locks=True)
    await here.put("k", b"1", ServerSideEncryption="aws:kms", SSEKMSKeyId="ours")
    await here.put("k", b"2")
    await here.replicate()
    await here.put_object_legal_hold(Key="k", LegalHold={"Status": "ON"})
    await here.replicate()
    assert ((await here.status()).state, await plain.history("k")) == ("failing", [b"2"])
    assert (await plain.head_object(Key="k"))["ObjectLockLegalHoldStatus"] == "ON"


async def test_a_replaced_copy_is_not_in_sync(here, there):
    """What somebody wrote at the target stays, and the key fails until that is deleted and repaired."""
    await linked(here, there, versions=False)
    await here.put("k", b"ours")
    await here.synced()
    await trio.sleep(0.002)  # listings show milliseconds
    await there.put("k", b"theirs")
    for compare in (True, False):
        await here.replicate(compare=compare)
        assert (await here.status_header("k"), await there.read("k")) == ("FAILED", b"theirs")
    await there.delete_object(Key="k")
    await here.synced(compare=True)
    assert await there.read("k") == b"ours"


async def test_equal_objects_at_the_target_are_no_failure(here, peer):
    """Another tool has copied them before the rule was set."""
    for site in (here, peer):
        await site.create(versions=False)
        await site.put("k", b"1")
    await here.link(peer)
    await here.synced()


async def test_a_lost_copy_is_noticed_without_a_comparison(here, there):
    """A change of its tags or a listing of the target shows it. No retry sends it again, but a comparison does."""
    await linked(here, there)
    for key in ("kept", "listed", "tagged"):
        await here.put(key, b"1")
    await here.synced()
    assert await here.verified() == "in sync"
    for key in ("listed", "tagged"):
        await there.delete_object(Key=key, VersionId=(await there.ids(key))[0][0])
    await here.set_tags("tagged", {"a": "b"})
    await here.replicate()
    assert await here.failed_keys() == ["tagged"]
    await here.verified()
    await here.replicate()
    assert (await here.failed_keys(), await there.history("listed")) == (["listed", "tagged"], [])
    await here.synced(compare=True)
    assert await here.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("versions", [True, False])
async def test_no_key_changes_another_at_minio(here, plain, versions):
    """Keys that MinIO would merge fail, and their writes, tags and deletions touch nothing. Other odd keys are copied."""
    kept = ["a", "a/", "b/c", "b\\c", "b\\..\\a", " a", "a ", "A", "a.", "\u00e9", "e\u0301"]
    merged = ["/a", "//a", "a//", "a__XLDIR__", "b//c", "b/./c", "b/../a", "b/ .. /a", "/"]
    await linked(here, plain, versions=versions, deletions=True)
    for key in kept:
        await here.put(key, key.encode() * (key != "a/"))
    await here.synced()
    ids = {key: await here.put(key, b"a") for key in merged}
    await here.set_tags("/a", {"a": "b"})
    await here.replicate(compare=True)
    assert await here.failed_keys() == sorted(merged)
    assert await here.differences() == [(key, "missing") for key in sorted(merged)]
    for key, version in ids.items():
        await here.delete_object(Key=key, **({"VersionId": version} if versions else {}))
    await here.synced()
    assert (await here.differences(), await here.verified()) == ([], "in sync")


@pytest.mark.slow
@pytest.mark.parametrize(("deleted", "versions"), [(True, False), (True, True), (False, False)])
async def test_a_key_that_an_earlier_release_merged_touches_nothing(here, plain, deleted, versions):
    """Its row in the ledger names the copy of another key. Neither its tags nor its deletion go there."""
    await linked(here, plain, versions=versions, deletions=True)
    await here.put("a", b"1")
    await here.synced()
    version = {"VersionId": await here.put("/a", b"1")}
    with patch("proxy.sites.plain_target.key_obstacle", return_value=""):
        await here.synced()
    await (
        here.delete_object(Key="/a", **(version if versions else {})) if deleted else here.set_tags("/a", {"a": "b"})
    )
    await here.replicate()
    assert (await plain.tags("a"), await here.failed_keys()) == ({}, [] if deleted else ["/a"])


@pytest.mark.slow
async def test_folders_at_minio(here, plain):
    """It keeps no versions of a key that ends in a slash. Empty ones are copied and deleted; one with bytes fails."""
    await linked(here, plain, delete_markers=True)
    await here.put("folder/")
    await here.synced()
    await here.delete_object(Key="folder/")
    await here.synced()
    assert (await here.verified(), await here.differences()) == ("in sync", [])
    await here.put("file/", b"1")
    await here.replicate(compare=True)
    assert await here.failed_keys() == ["file/"]


def posing_as(server):
    """For `Site.around`: a Ringstead target answers as a plain server of that name."""

    async def around(send, method, target):
        reply = await send()
        reply.headers = {name: value for name, value in reply.headers.items() if name != REPLICA_HEADER.decode()}
        reply.headers["server"] = server
        return reply

    return around


async def test_odd_keys_are_copied_to_aws(here, peer):
    """It keeps them apart, so only dot segments fail."""
    keys = ["a", "/a", "a//b", "a/", "a__XLDIR__"]
    here.around = posing_as("AmazonS3")
    await linked(here, peer)
    for key in (*keys, "b/../a"):
        await here.put(key, key.encode())
    await here.replicate()
    assert await here.failed_keys() == ["b/../a"]
    assert [await peer.read(key) for key in keys] == [key.encode() for key in keys]


@pytest.mark.parametrize("versions", [True, False])
async def test_the_deletion_of_a_refused_key_is_reported(here, peer, versions):
    """An earlier release has copied it. The link fails until that copy is deleted at the target."""
    here.around = posing_as("another")
    await linked(here, peer, versions=versions, deletions=True)
    version = await here.put("/a", b"1")
    with patch("proxy.sites.plain_target.key_obstacle", return_value=""):
        await here.synced()
    await here.replicate(compare=True)
    if versions:
        await peer.delete_object(Key="/a")  # a delete marker only hides the copy
    await here.delete_object(Key="/a", **({"VersionId": version} if versions else {}))
    await here.replicate()
    assert (await here.failed_keys(), (await peer.history("/a"))[0]) == (["/a"], b"1")
    for one, _ in await peer.ids("/a"):
        await peer.delete_object(Key="/a", VersionId=one)
    await here.synced()
