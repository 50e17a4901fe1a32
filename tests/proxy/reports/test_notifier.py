"""Events from a request to a real webhook."""

import ssl
from base64 import b64encode
from hashlib import md5

import pytest
import trustme

from proxy.reports.notifier import Notifier
from proxy.reports.senders import Endpoint, NotDelivered, sender_for
from proxy.s3.buckets.expiration import Expiration
from proxy.s3.objects.upload_store import UploadStore
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.model import ListQuery, Unavailable
from proxy.store.upload_names import parts_container
from tests.proxy.s3.steps import begin_upload, keep_versions, unpaced
from tests.support.webhook import webhook

CHANGES = ("ObjectCreated:*", "ObjectRemoved:*", "ObjectTagging:*", "ObjectAcl:Put", "LifecycleExpiration:*")


@pytest.fixture
async def hook(world):
    """A webhook that is registered for the project `main`."""
    with webhook() as server:
        server.notifier = Notifier(world.store.events.targets, b"k" * 32)
        await server.notifier.register("hook", Endpoint(server.url, "token"), ["main"])
        yield server


def subscribe(client, events=CHANGES, arn="arn:aws:sqs:::hook", more="", bucket="/bucket"):
    named = "".join(f"<Event>s3:{event}</Event>" for event in events)
    rule = f"<QueueConfiguration><Id>r</Id><Queue>{arn}</Queue>{named}{more}</QueueConfiguration>"
    document = f"<NotificationConfiguration>{rule}</NotificationConfiguration>"
    return client("PUT", bucket, document.encode(), query="notification")


async def delivered(hook):
    assert await hook.notifier.work("hook", unpaced) == ""
    return [hook.messages.get()["Records"][0] for _ in range(hook.messages.qsize())]


async def unavailable(*_):
    raise Unavailable("the queue's devices are away")


async def test_each_change_has_its_event(world, hook):
    """Changes arrive in order under AWS's names, and parts and refused writes make no event."""
    s3 = world.main
    await subscribe(s3)
    put = await s3("PUT", "/bucket/red flower", b"abc")
    assert (await s3("PUT", "/bucket/red flower", b"x", {"if-none-match": "*"})).status == 412
    await s3("PUT", "/bucket/b", headers={"x-amz-copy-source": "bucket/red%20flower"})
    await (await begin_upload(s3, "/bucket/c", b"part"))()
    await s3("DELETE", "/bucket/b", query="tagging")
    await s3("PUT", "/bucket/b", headers={"x-amz-acl": "public-read"}, query="acl")
    keys = b"<Delete><Object><Key>b</Key></Object></Delete>"
    await s3("POST", "/bucket", keys, {"content-md5": b64encode(md5(keys).digest()).decode()}, "delete")
    await keep_versions(s3)
    marker = await s3("DELETE", "/bucket/c")
    events = await delivered(hook)
    assert [event["eventName"] for event in events] == [
        "ObjectCreated:Put", "ObjectCreated:Copy", "ObjectCreated:CompleteMultipartUpload", "ObjectTagging:Delete",
        "ObjectAcl:Put", "ObjectRemoved:Delete", "ObjectRemoved:DeleteMarkerCreated",
    ]  # fmt: skip
    objects = [event["s3"]["object"] for event in events]
    order = [one.pop("sequencer") for one in objects]
    assert order == sorted(set(order))
    assert objects[0] == {"key": "red+flower", "size": 3, "eTag": md5(b"abc").hexdigest()}
    assert objects[-1] == {"key": "c", "versionId": marker.headers["x-amz-version-id"]}
    assert events[0]["responseElements"]["x-amz-request-id"] == put.headers["x-amz-request-id"]
    assert {event["userIdentity"]["principalId"] for event in events} == {"main:tester"}
    assert hook.authorization == "Bearer token"


async def test_a_new_retention_has_an_event(world, hook):
    """PutObjectRetention is reported with its version."""
    await world.main("PUT", "/vault", headers={"x-amz-bucket-object-lock-enabled": "true"})
    await subscribe(world.main, ["ObjectRetention:Put"], bucket="/vault")
    version = (await world.main("PUT", "/vault/a")).headers["x-amz-version-id"]
    retention = b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate></Retention>"
    await world.main("PUT", "/vault/a", retention, query="retention")
    (event,) = await delivered(hook)
    assert (event["eventName"], event["s3"]["object"]["versionId"]) == ("ObjectRetention:Put", version)


async def test_filters_and_reads(world, hook):
    """A rule with MinIO's ARN and a suffix reports the reads of matching objects only."""
    suffix = "<Filter><S3Key><FilterRule><Name>suffix</Name><Value>.jpg</Value></FilterRule></S3Key></Filter>"
    await subscribe(world.main, ["ObjectAccessed:*"], "arn:minio:sqs::hook:webhook", suffix)
    for path in ("/bucket/a.jpg", "/bucket/a.txt"):
        await world.main("PUT", path, b"x")
        await world.main("GET", path)
        await world.main("GET", path, query="acl")
    (event,) = await delivered(hook)
    assert (event["eventName"], event["s3"]["object"]["key"]) == ("ObjectAccessed:Get", "a.jpg")


async def test_events_wait_for_a_failing_target(world, hook):
    """What a target refuses stays queued, and is delivered once when it works again."""
    await subscribe(world.main)
    for key in "abc":
        await world.main("PUT", f"/bucket/{key}")
    hook.status = 302
    assert await hook.notifier.work("hook", unpaced) == "the webhook answered 302"
    assert (await hook.notifier.waiting())["hook"][0] == 3
    hook.status = 200
    assert [event["s3"]["object"]["key"] for event in await delivered(hook)] == list("abc")
    assert await hook.notifier.waiting() == {}


async def test_a_repeated_delete_makes_up_for_a_lost_event(world, hook):
    """If a proxy deleted an object and died before the event, the client's retry queues it."""
    await world.main("PUT", "/bucket/a")
    await subscribe(world.main)
    await world.store.writes.delete_object("AUTH_main", b"bucket", b"a")
    await world.main("DELETE", "/bucket/a")
    await world.main("DELETE", "/bucket/never-there")
    assert [event["s3"]["object"]["key"] for event in await delivered(hook)] == ["a"]


@pytest.mark.parametrize("kind", ["Delete", "DeleteMarkerCreated"])
async def test_lifecycle_events(world, hook, kind):
    """What a lifecycle rule deletes is an expiration, not a client's deletion."""
    if kind != "Delete":
        await keep_versions(world.main)
    await world.main("PUT", "/bucket/a")
    rule = b"<Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration></Rule>"
    await world.main("PUT", "/bucket", b"<LifecycleConfiguration>%b</LifecycleConfiguration>" % rule, query="lifecycle")
    await subscribe(world.main)
    later_us = world.store.now_us() + 3 * DAY_US
    expiration, marker = Expiration(world.store, DAY_US, lambda: later_us), b""
    while marker := (await expiration.expire_page("AUTH_main", b"bucket", marker, later_us, unpaced)).marker:
        pass
    assert [event["eventName"] for event in await delivered(hook)] == [f"LifecycleExpiration:{kind}"]


async def test_bad_rules_change_nothing(world, hook):
    """Unknown targets, events and elements, and another project's target, are refused."""
    await world.other("PUT", "/theirs")
    assert (await subscribe(world.other, bucket="/theirs")).code == "InvalidArgument"
    assert (await subscribe(world.main, arn=hook.url)).code == "InvalidArgument"
    assert (await subscribe(world.main, ["Replication:*"])).code == "InvalidArgument"
    assert (await subscribe(world.main, more="<Delay>1</Delay>")).code == "NotImplemented"
    assert len((await world.main("GET", "/bucket", query="notification")).xml) == 0


def test_https_is_verified():
    """A webhook's certificate must be trusted, and the error hides the URL's path."""
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    with webhook(tls) as server:
        with pytest.raises(NotDelivered, match="CERTIFICATE_VERIFY_FAILED") as raised:
            sender_for(Endpoint(server.url)).send(b"1")
        assert "hidden" not in str(raised.value)
        sender_for(Endpoint(server.url.replace("//", "//a@"), "b", authority.cert_pem.bytes().decode())).send(b"2")
        assert (server.messages.get_nowait(), server.authorization) == (2, "Basic YTpi")


@pytest.mark.parametrize("first", [0, 1])
async def test_versions_of_a_repeated_completion_keep_their_parts(world, hook, monkeypatch, first):
    """A completion that fails at its event and is repeated makes two versions; the parts go only with the last."""
    s3, notes = world.main, world.store.leftover_segments

    async def delete(version):
        await s3("DELETE", "/bucket/a", query=f"versionId={version}")
        for note in await notes.listed(10):
            await notes.clear(note, unpaced, world.store.now_us())
        return len((await world.store.list_objects("AUTH_main", parts_container(b"bucket"), ListQuery())).items)

    await keep_versions(s3)
    await subscribe(s3)
    complete = await begin_upload(s3, "/bucket/a", b"part")
    with monkeypatch.context() as patch:
        patch.setattr(world.store.events, "publish", unavailable)
        assert (await complete()).status == 503
    assert (await complete()).status == 200
    versions = (await s3("GET", "/bucket", query="versions")).texts("Version/VersionId")
    await s3("PUT", "/bucket/a", b"newer")
    assert await delete(versions.pop(first)) == 1
    assert (await s3("GET", "/bucket/a", query=f"versionId={versions[0]}")).body == b"part"
    assert await delete(versions[0]) == 0


async def test_a_repeated_completion_makes_up_for_a_lost_event(world, hook, monkeypatch):
    """If a proxy stored the object and died holding the upload's claim, the client's retry queues the event."""
    await subscribe(world.main)
    complete = await begin_upload(world.main, "/bucket/a", b"part")
    with monkeypatch.context() as patch:
        patch.setattr(world.store.events, "publish", unavailable)
        patch.setattr(UploadStore, "give_back", unavailable)
        assert (await complete()).status == 503
    assert (await complete()).status == 200
    assert [event["eventName"] for event in await delivered(hook)] == ["ObjectCreated:CompleteMultipartUpload"]


async def test_only_managers_write_without_events(world, hook):
    """The import's header silences events, so the right to write is not enough to send it."""
    as_import = {"x-amz-ringstead-import": "object"}
    await world.main("PUT", "/bucket", headers={"x-amz-acl": "public-read-write"}, query="acl")
    await subscribe(world.main)
    assert (await world.main("PUT", "/bucket/a", b"", as_import)).status == 200
    for method in ("PUT", "DELETE"):
        assert (await world.other(method, "/bucket/a", b"", as_import)).code == "AccessDenied"
    assert await delivered(hook) == []


async def test_a_repeated_completion_cannot_name_other_parts(world, hook, monkeypatch):
    """The version that a failed completion left keeps its parts."""
    s3 = world.main
    await keep_versions(s3)
    await subscribe(s3)
    complete = await begin_upload(s3, "/bucket/a", b"part")
    with monkeypatch.context() as patch:
        patch.setattr(world.store.events, "publish", unavailable)
        assert (await complete()).status == 503
    upload = "uploadId=" + (await s3("GET", "/bucket", query="uploads")).text("Upload/UploadId")
    etag = (await s3("PUT", "/bucket/a", b"other", query=f"partNumber=2&{upload}")).headers["etag"]
    part = f"<Part><PartNumber>2</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    assert (await s3("POST", "/bucket/a", document.encode(), query=upload)).code == "InvalidPart"
    assert (await s3("GET", "/bucket/a")).body == b"part"
