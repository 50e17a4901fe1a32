"""Small objects go to a Ringstead target in batches."""

import json
from unittest.mock import patch

import msgpack
import pytest

from proxy.s3.app import S3App
from proxy.s3.objects.replica_batches import receive_batch
from proxy.s3.request.replica_batches import BATCH_BYTES_MAX, ENTRIES_MAX, Entry, pack, unpack_results
from proxy.s3.request.replicas import REPLICA_HEADER, ReplicaWrite, Verb
from proxy.sites import batches
from proxy.sites.client import entry_of
from proxy.sites.errors import RemoteError
from proxy.sites.transport import Reply
from proxy.store.model import Provenance
from proxy.store.sites.ledger import Ledger
from storage_node.wire.client import DeviceClient
from storage_node.wire.operations import PutRow
from tests.proxy.sites.test_work import in_days, linked

KEYS = ("a", "b c", "d/é?")
AS_BATCH = {REPLICA_HEADER.decode(): "batch"}


def writes(site):
    return [method for method, _ in site.requests if method not in ("GET", "HEAD")]


async def put_all(site, keys=KEYS, **more):
    for key in keys:
        await site.put(key, key.encode(), **more)
    site.requests.clear()


def entry(site, key, data=b"x", verb=Verb.VERSION, written=0, **headers):
    provenance = Provenance(written or site.store.cluster.clock.stamp(), (f"{1:016x}",))
    sent = ReplicaWrite(verb, provenance, provenance).headers | {"content-length": str(len(data))}
    return entry_of(key, sent | {name.replace("_", "-"): value for name, value in headers.items()}, data)


async def statuses(site, entries, client=None, headers=AS_BATCH):
    answer = await (client or site.world.main)("POST", f"/{site.name}", pack(entries), headers)
    return [result.status for result in unpack_results(answer.body)]


@pytest.mark.parametrize("versions", [True, False])
@pytest.mark.parametrize("existing", [True, False])
async def test_small_objects_share_a_request(here, peer, versions, existing):
    """New and existing ones arrive with all that describes them, are listed, and count as copied."""
    await (here.create(versions=versions) if existing else linked(here, peer, versions=versions))
    await put_all(here, Tagging="a=b", Metadata={"m": "1"}, ChecksumAlgorithm="SHA256", ServerSideEncryption="AES256")
    if existing:
        await here.link(peer)
        here.requests.clear()
    await here.synced()
    assert writes(here) == ["POST"]
    assert [await peer.history(key) for key in KEYS] == [[key.encode()] for key in KEYS]
    assert [row["Key"] for row in (await peer.list_objects_v2())["Contents"]] == list(KEYS)
    assert {await here.status_header(key) for key in KEYS} == {"COMPLETED"}
    assert await here.differences() == []


@pytest.mark.parametrize("versions", [True, False])
async def test_rows_are_written_together(here, peer, versions):
    """Those of the target's listings, of the ledger and of the queue."""
    await linked(here, peer, versions=versions)
    for _ in range(2):  # the first batch creates the ledger
        await put_all(here)
        with patch.object(DeviceClient, "submit", autospec=True, side_effect=DeviceClient.submit) as submit:
            await here.synced()
    assert [call.args[1] for call in submit.mock_calls if isinstance(call.args[1], PutRow)] == []


async def test_locks_travel_in_a_batch(here, peer):
    """Each copy has its own."""
    await linked(here, peer, locks=True)
    await here.put("held", ObjectLockLegalHoldStatus="ON")
    await put_all(here, ["kept"], ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=in_days(1))
    await here.synced()
    held, kept = await peer.head_object(Key="held"), await peer.head_object(Key="kept")
    assert writes(here) == ["POST"]
    assert [(one.get("ObjectLockLegalHoldStatus"), one.get("ObjectLockMode")) for one in (held, kept)] == [
        ("ON", None),
        (None, "COMPLIANCE"),
    ]


async def test_other_changes_go_alone(here, peer):
    """A larger object, a key with two versions, and a delete marker."""
    await linked(here, peer, delete_markers=True)
    await here.put("large", bytes(batches.OBJECT_BYTES_MAX + 1))
    await here.delete_object(Key="marker")
    await put_all(here, ["twice", "twice", "a", "b"])
    await here.synced()
    assert sorted(writes(here)) == ["DELETE", "POST", "PUT", "PUT", "PUT"]
    assert await here.differences() == []


async def test_a_batch_obeys_the_filter(here, peer):
    """An object without the rule's tag stays here."""
    await linked(here, peer, tags=(("copy", "yes"),))
    await here.put("private")
    await put_all(here, Tagging="copy=yes")
    await here.synced()
    assert [row["Key"] for row in (await peer.list_objects_v2())["Contents"]] == list(KEYS)


async def test_the_source_keeps_to_the_limits(here, peer):
    """It splits by number and by bytes."""
    await linked(here, peer)
    for key in "abcde":
        await here.put(key, bytes(1000))
    here.requests.clear()
    with patch.object(batches, "ENTRIES_MAX", 3), patch.object(batches, "BATCH_BYTES_MAX", 3000):
        await here.synced()
    assert writes(here) == ["POST"] * 3
    assert await here.differences() == []


@pytest.mark.medium
async def test_a_denied_key_fails_alone(here, peer):
    """It gets the target's own reason, and no row in the ledger."""
    await linked(here, peer)
    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:ReplicateObject",
        "Resource": f"arn:aws:s3:::{peer.name}/a",
    }
    await peer.put_bucket_policy(Policy=json.dumps({"Statement": [deny]}))
    await put_all(here)
    await here.replicate()
    assert writes(here) == ["POST", "PUT"]
    assert [(key, "AccessDenied" in one.reason) for key, one in (await here.status()).failures] == [(b"a", True)]
    assert [await here.status_header(key) for key in KEYS] == ["FAILED", "COMPLETED", "COMPLETED"]
    assert await peer.history("a") == []


@pytest.mark.medium
@pytest.mark.parametrize(
    "answer", [Reply(413), Reply(200, {}, b"<html/>"), Reply(200, {}, pack([(200, "", "")])), None]
)
async def test_objects_go_alone_after_a_failed_batch(here, peer, answer):
    """It was refused, its answer makes no sense, or it was stored and its answer lost. No version is there twice."""
    await linked(here, peer)

    async def disturb(send, method, target):
        reply = answer if method == "POST" and answer else await send()
        if method == "POST" and answer is None:
            raise RemoteError("the remote has closed the connection")
        return reply

    await put_all(here)
    here.around = disturb
    await here.synced()
    assert [await peer.history(key) for key in KEYS] == [[key.encode()] for key in KEYS]


@pytest.mark.medium
async def test_an_older_target_gets_no_batch(here, peer):
    """Its upgrade then starts no new comparison."""
    with patch("proxy.s3.objects.replicas.has_format_4", return_value=False):
        await linked(here, peer)
        await put_all(here)
        await here.synced()
    assert writes(here) == ["PUT"] * 3
    before = (await here.status()).progress
    await put_all(here)
    await here.synced()
    assert (writes(here), (await here.status()).progress) == (["POST"], before)


@pytest.mark.medium
async def test_a_row_from_a_clock_that_is_ahead_is_replaced(here, peer):
    """Another node has recorded the key's earlier copy."""
    await linked(here, peer, versions=False)
    await put_all(here)
    await here.synced()
    copies = Ledger(here.store.containers, (await here.status()).link.id).copies
    row = (await copies.all())[0]
    await copies.update(row._replace(timestamp=row.timestamp + 2**50), row.payload)
    await put_all(here)
    await here.synced()
    assert {await here.status_header(key) for key in KEYS} == {"COMPLETED"}


@pytest.mark.medium
async def test_a_late_version_does_not_replace_the_listed_one(here, peer):
    """Clients of the target have written one key since, and written and deleted another."""
    await linked(here, peer)
    await put_all(here)
    await peer.put("a", b"the target's own")
    await peer.delete_object(Key="b c", VersionId=await peer.put("b c", b"deleted again"))
    await here.synced()
    listed = {row["Key"]: row["Size"] for row in (await peer.list_objects_v2())["Contents"]}
    assert listed == {"a": 16, "b c": 3, "d/é?": 5}


async def test_each_entry_has_its_own_result(peer):
    """A later write wins, a wrong digest stores nothing, and a name that is no key is refused."""
    await peer.create(versions=False)
    early = peer.store.cluster.clock.stamp()
    await peer.put("later", b"mine")
    entries = [
        entry(peer, b"later", verb=Verb.OBJECT, written=early),
        entry(peer, b"damaged", verb=Verb.OBJECT, content_md5="A" * 22 + "=="),
        entry(peer, b"\xff", verb=Verb.OBJECT),
        entry(peer, b"version"),
        entry(peer, b"good", verb=Verb.OBJECT),
    ]
    assert await statuses(peer, entries) == [412, 400, 400, 409, 200]
    assert [(row["Key"], row["Size"]) for row in (await peer.list_objects_v2())["Contents"]] == [
        ("good", 1),
        ("later", 4),
    ]


async def test_an_entry_is_only_the_put_of_a_replica(peer):
    """Its headers pass the server's parser, and can't name another host, signer or operation."""
    await peer.create()
    await peer.put("source", b"1")
    good = entry(peer, b"k")
    wrong = [
        entry(peer, b"k", host="other"),
        entry(peer, b"k", authorization="AWS a:b"),
        entry(peer, b"k", x_amz_copy_source=f"{peer.name}/source"),
        entry(peer, b"k", x_amz_meta_long="x" * 20_000),
        good._replace(data=b"longer"),
        good._replace(headers=b"content-length: 1\r\n"),
        good._replace(headers=good.headers + b"\r\nmore: 1\r\n"),
        good._replace(headers=good.headers + b"x-amz-meta-a: \x00\r\n"),
        good._replace(headers=good.headers[:-2]),
    ]
    assert {status // 100 for one in wrong for status in await statuses(peer, [one])} == {4}
    assert await peer.history("k") == []


async def test_a_batch_grants_nothing(peer):
    """Another project gets what the policy gives it, key by key and header by header."""
    await peer.create()
    stranger, entries = peer.world.other, [entry(peer, b"open/k"), entry(peer, b"closed")]
    assert await statuses(peer, entries, stranger) == [403, 403]
    allow = {
        "Effect": "Allow",
        "Principal": {"AWS": "arn:aws:iam::other:root"},
        "Action": ["s3:PutObject", "s3:ReplicateObject"],
        "Resource": f"arn:aws:s3:::{peer.name}/open/*",
    }
    await peer.put_bucket_policy(Policy=json.dumps({"Statement": [allow]}))
    tagged = entry(peer, b"open/tagged", x_amz_tagging="a=b")
    assert await statuses(peer, [*entries, tagged], stranger) == [200, 403, 403]


async def test_each_entry_counts_as_a_write(peer):
    """The server counts the batch as the first, and a malformed entry does not count."""
    await peer.create()
    world, counted = peer.world, []
    world.main.app = S3App(world.store, world.identity, meter=lambda *request: counted.append(request))
    entries = [entry(peer, b"malformed", host="other"), *(entry(peer, key) for key in (b"a", b"b", b"c"))]
    assert await statuses(peer, entries) == [400, 200, 200, 200]
    assert counted == [(peer.place[0], "PUT", 0, 0)] * 2


async def test_the_expected_owner_of_a_batch_holds_for_each_entry(peer):
    """An entry can't name another one."""
    await peer.create()
    owner, header = peer.place[0], "x-amz-expected-bucket-owner"
    entries = [entry(peer, b"a"), entry(peer, b"b", x_amz_expected_bucket_owner=owner)]
    assert await statuses(peer, entries, headers=AS_BATCH | {header: "other"}) == [403, 400]
    assert await statuses(peer, entries, headers=AS_BATCH | {header: owner}) == [200, 200]


async def test_a_batch_beyond_its_limits_is_refused_whole(peer):
    """So is one that is malformed, or that has a key twice."""
    await peer.create()
    good = entry(peer, b"k")
    bodies = [
        pack([good._replace(key=b"%d" % number) for number in range(ENTRIES_MAX + 1)]),
        pack([good, entry(peer, b"large", bytes(BATCH_BYTES_MAX))]),
        pack([good, good]),
        pack([good, good._replace(key=b"")]),
        pack([good, Entry("text", b"", b"")]),
        pack([good, Entry([b"k"], b"", b"")]),
        pack([good]) + b"\x00",
        pack([good])[:-1],
        pack([]),
        msgpack.packb({"a": 1}),
        b"",
    ]
    answers = [await peer.world.main("POST", f"/{peer.name}", body, AS_BATCH) for body in bodies]
    assert {answer.status for answer in answers} == {400}
    assert "Contents" not in await peer.list_objects_v2()


async def test_a_batch_needs_no_host(peer):
    """HTTP/1.0 allows that, and a signature then covers an empty one."""

    async def without_host(call, *rest):
        del call.request.headers[b"host"]
        return await receive_batch(call, *rest)

    await peer.create()
    with patch("proxy.s3.objects.replica_batches.receive_batch", without_host):
        assert await statuses(peer, [entry(peer, b"k")]) == [200]


async def test_the_signature_must_cover_a_batch(here, peer):
    """Keys and headers are in the body."""
    await linked(here, peer)
    source = await here.store.settings(*here.place)
    client, body = (await here.sites.open_target(source, source.links[0])).client, pack([entry(peer, b"k")])
    assert (await client.request("POST", headers=AS_BATCH, body=body, accept=(403,))).status == 403
    await client.aclose()
    assert (await peer.world.main("POST", f"/{peer.name}", body, AS_BATCH, sign=False)).status == 403
    assert await peer.history("k") == []
