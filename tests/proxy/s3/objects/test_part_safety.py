"""Parts survive failed writes, stalled requests and new buckets of an old name, and go once nothing can name them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
import trio

from proxy.identity.identity import Identity
from proxy.s3.app import S3App
from proxy.s3.objects.unfinished import Unfinished
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.settings import S3Settings
from proxy.store.bucket_names import BucketNames
from proxy.store.entry import pack_meta
from proxy.store.model import NoSuchContainer, PutObjectRequest, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.locking import Hold
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.store.upload_names import marker_key, part_name, parts_container
from proxy.store.writes.part_owners import certain_rows
from storage_node.wire.operations import Operation, PutObject, UnlockObject
from tests.proxy.s3.client import Answer, S3Client
from tests.proxy.s3.objects.test_multipart import begin, finish, send
from tests.proxy.s3.steps import keep_versions
from tests.proxy.store.records.site import A, B, C, Site, site_of
from tests.sim import web
from tests.support.small_cluster import CLUSTER_KEY

ACCOUNT = "AUTH_main"
KEY = ObjectName(ACCOUNT, b"bucket", b"key")
PARTS = parts_container(b"bucket")
WEEK_US = 7 * 86_400 * 10**6
take = trio.lowlevel.checkpoint


class Proxy(S3Client):
    """A client with a proxy of its own."""

    store: ObjectStore

    async def __call__(
        self, method: str, path: str, body: bytes = b"", headers: Any = None, query: str = "", sign: bool = True
    ) -> Answer:
        """Send a request that is signed at the site's time."""
        request = web.make_request(method, path, query, body, headers or {})
        credentials = web.Credentials(self.credentials.access_key, self.credentials.secret_key)
        web.sign(request, body, credentials, self.store.now_us() / 1e6)
        return await self.send(request)


class World:
    """Three devices, a bucket, and `main`, a proxy that reaches all devices."""

    main: Proxy

    def __init__(self, site: Site) -> None:
        self.site = site
        self._made: Any = None

    async def proxy(self, *reaches: int, ahead_s: int = 0) -> Proxy:
        """A proxy that takes over any claim at once."""
        store = await self.site.proxy(*reaches, ahead_s=ahead_s)
        identity = Identity(store, CLUSTER_KEY)
        self._made = self._made or await identity.add_user("main", "tester")
        app = S3App(store, identity, S3Settings(settle_s=0, completion_s_max=0), now_us=store.now_us)
        client = Proxy(app, self._made.user, self._made.secret_key)
        client.store = store
        return client

    async def on_device(self, device: int, operation: Operation) -> None:
        """Let one device do something."""
        done = trio.Event()
        self.main.store.cluster.replicas[device].client.submit(operation, lambda _: done.set(), 60)
        await done.wait()

    async def parts(self) -> int:
        """How many parts are left once all notes have been tried."""
        store = self.main.store
        for note in await store.leftover_segments.listed(100):
            await store.leftover_segments.clear(note, take, 0)
        return len(await certain_rows(store.containers, ACCOUNT, PARTS, b""))


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    monkeypatch.setattr("proxy.store.writes.part_owners._LOCK_WAITS_S", (0,))
    monkeypatch.setattr("proxy.store.replicas.locking.SPARE_S", 60)
    monkeypatch.setattr("proxy.store.writes.leftover_segments.LeftoverSegments._clear_noted", _nothing)
    async with site_of() as site:
        made = World(site)
        made.main = await made.proxy()
        await made.main("PUT", "/bucket")
        yield made


async def _nothing(*_: object) -> None:
    """Instead of work behind an answer: `World.parts` does it at a known moment."""


async def started(client: S3Client, data: bytes = b"new") -> tuple[str, list[tuple[int, str]]]:
    """An upload with one part."""
    upload_id = await begin(client)
    return upload_id, [(1, await send(client, upload_id, 1, data))]


async def abort(client: S3Client, upload_id: str) -> int:
    return (await client("DELETE", "/bucket/key", query=f"uploadId={upload_id}")).status


def once_before(owner: object, name: str, meanwhile: Callable[[], Awaitable[object]]) -> None:
    """The next call of this method stalls while `meanwhile` runs."""
    method = getattr(owner, name)

    async def stalled(*arguments: Any, **keywords: Any) -> Any:
        setattr(owner, name, method)
        await meanwhile()
        return await method(*arguments, **keywords)

    setattr(owner, name, stalled)


async def fail_on_one_device(world: World, upload_id: str, parts: list[tuple[int, str]]) -> PutObject:
    """A completion whose manifest reaches only device A; that write."""
    commit, written = Hold.commit, []

    async def only_on_a(hold: Hold, operation: Any, *rest: Any) -> Any:
        if not getattr(operation, "manifest", False):
            return await commit(hold, operation, *rest)
        written.append(operation._replace(lock=None))
        await world.on_device(A, operation)
        await hold.release()
        raise Unavailable("cut off")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Hold, "commit", only_on_a)
        assert (await finish(world.main, upload_id, parts)).status == 503
    return written[-1]


@pytest.mark.parametrize("versions", [False, True])
async def test_an_abort_spares_a_manifest_on_one_replica(world: World, versions: bool) -> None:
    """The failed completion wins once it has spread, and is whole; its part goes when it is deleted."""
    main = world.main
    if versions:
        await keep_versions(main)
    await main("PUT", "/bucket/key", b"old")
    upload_id, parts = await started(main)
    manifest = await fail_on_one_device(world, upload_id, parts)
    assert await abort(await world.proxy(B, C), upload_id) == 204
    with pytest.raises(Unavailable):
        await world.parts()
    for device in (B, C):
        await world.on_device(device, manifest)
    assert await world.parts() == 1
    got = await main("GET", "/bucket/key")
    assert got.body == b"new"
    await main("DELETE", "/bucket/key", query=f"versionId={got.headers['x-amz-version-id']}" if versions else "")
    assert await world.parts() == 0


async def test_a_retry_does_not_acknowledge_a_manifest_on_one_replica(world: World) -> None:
    """It stores the manifest again, so that every majority has the object."""
    await world.main("PUT", "/bucket/key", b"old")
    upload_id, parts = await started(world.main)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UploadStore, "give_back", _nothing)
        await fail_on_one_device(world, upload_id, parts)
    assert (await finish(await world.proxy(A, B), upload_id, parts)).status == 200
    assert (await (await world.proxy(B, C))("GET", "/bucket/key")).body == b"new"


async def test_a_deleted_version_spares_an_unlisted_twin(world: World) -> None:
    """A failed completion and its retry share parts, also while no listing shows the first."""
    main = world.main
    await keep_versions(main)
    upload_id, parts = await started(main)
    twin = await fail_on_one_device(world, upload_id, parts)
    version = (await finish(main, upload_id, parts)).headers["x-amz-version-id"]
    await main("PUT", "/bucket/key", b"newer")
    await main("DELETE", "/bucket/key", query=f"versionId={version}")
    for device in (B, C):
        await world.on_device(device, twin)
    assert await world.parts() == 1


async def test_a_completion_that_lost_its_claim_stores_nothing(world: World) -> None:
    """The upload is aborted while the completion stalls: the old object stays, and the part goes."""
    main, other = world.main, await world.proxy()
    await main("PUT", "/bucket/key", b"old")
    upload_id, parts = await started(main)
    once_before(main.store, "put_manifest", lambda: abort(other, upload_id))
    assert (await finish(main, upload_id, parts)).code == "NoSuchUpload"
    assert ((await main("GET", "/bucket/key")).body, await world.parts()) == (b"old", 0)


@pytest.mark.parametrize("lease_ends", [False, True])
async def test_a_completion_stalls_under_its_lock(world: World, lease_ends: bool) -> None:
    """While it can still commit, an abort leaves the part. Once the lock is gone, the devices refuse the manifest."""
    main, other, commit = world.main, await world.proxy(), Hold.commit
    await main("PUT", "/bucket/key", b"old")
    upload_id, parts = await started(main)

    async def stalled(hold: Hold, operation: Any, *rest: Any) -> Any:
        if getattr(operation, "manifest", False):
            for device in (A, B, C) if lease_ends else ():
                await world.on_device(device, UnlockObject(hold.placement.hash, hold.timestamp))
            assert await abort(other, upload_id) == 204
        return await commit(hold, operation, *rest)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Hold, "commit", stalled)
        status = (await finish(main, upload_id, parts)).status
    after = status, await world.parts(), (await main("GET", "/bucket/key")).body
    assert after == ((503, 0, b"old") if lease_ends else (200, 1, b"new"))


async def test_a_plain_write_does_not_fail_a_completion(world: World) -> None:
    """A PUT that lands while the completion holds the lock makes it write again."""
    main, other = world.main, await world.proxy(ahead_s=1)
    upload_id, parts = await started(main)
    uploads = main.app._operations["AbortMultipartUpload"].__self__._uploads
    once_before(uploads, "pin", lambda: other("PUT", "/bucket/key", b"between"))
    assert (await finish(main, upload_id, parts)).status == 200
    assert (await other("GET", "/bucket/key")).body == b"new"


async def test_a_late_part_spares_an_older_version(world: World) -> None:
    """A repeated UploadPart finds its upload completed with it and the key overwritten: the version stays whole."""
    main, other = world.main, await world.proxy()
    await keep_versions(main)
    upload_id, parts = await started(main)
    versions = []

    async def complete_and_overwrite() -> None:
        versions.append((await finish(other, upload_id, parts)).headers["x-amz-version-id"])
        await other("PUT", "/bucket/key", b"newer")

    uploads = main.app._operations["AbortMultipartUpload"].__self__._uploads
    once_before(uploads, "settle_part", complete_and_overwrite)
    await send(main, upload_id, 1, b"new")
    assert await world.parts() == 1
    assert (await main("GET", "/bucket/key", query=f"versionId={versions[0]}")).body == b"new"


async def test_a_failed_overwrite_frees_no_part(world: World) -> None:
    """While the overwrite is on one replica the others serve the object. Its part goes once a majority has the overwrite."""
    main, store = world.main, world.main.store
    await finish(main, *await started(main))
    await store.leftover_segments.before(KEY.key)
    meta = pack_meta("e", "text/plain", 1, {}, store.container_timestamp(ACCOUNT, b"bucket"))
    overwrite = PutObject(store.cluster.place(KEY.key).hash, KEY.key, store.cluster.clock.stamp(), meta, b"x")
    await world.on_device(A, overwrite)
    with pytest.raises(Unavailable):
        await world.parts()
    assert (await (await world.proxy(B, C))("GET", "/bucket/key")).body == b"new"
    await world.on_device(B, overwrite)
    assert await world.parts() == 0


async def test_an_overwrite_frees_no_part_of_an_open_upload(world: World) -> None:
    """The client may repeat a completion that stored its object and failed."""
    main = world.main
    upload_id, parts = await started(main)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UploadStore, "end", _nothing)
        await finish(main, upload_id, parts)
    await main("PUT", "/bucket/key", b"between")
    assert await world.parts() == 1
    assert (await finish(main, upload_id, parts)).status == 200
    assert (await world.parts(), (await main("GET", "/bucket/key")).body) == (1, b"new")


async def test_a_degraded_listing_justifies_nothing(world: World) -> None:
    """Neither which parts are in use nor how old an upload is can be read from one device."""
    await keep_versions(world.main)
    await finish(world.main, *await started(world.main))
    upload_id, _ = await started(world.main)
    alone = await world.site.proxy(A)
    uploads = UploadStore(alone, S3Settings(), alone.now_us, bytes)
    upload = await uploads.find_marker(*KEY, upload_id.encode())
    with pytest.raises(Unavailable, match="listing"):
        await uploads.parts_in_use(upload)
    with pytest.raises(Unavailable, match="listing"):
        await uploads.attempts(upload, certain=True)


async def test_a_stalled_claim_does_not_undo_a_pin(world: World) -> None:
    """An unclaimed marker that was written again in between is not the one that was read."""
    store = world.main.store
    upload_id, parts = await started(world.main)
    uploads = UploadStore(store, S3Settings(), store.now_us, bytes)
    read_early = await uploads.find(*KEY, upload_id.encode())
    await fail_on_one_device(world, upload_id, parts)
    with pytest.raises(Exception, match="Another request"):
        await uploads.claim(read_early)


async def test_earlier_versions_find_no_parts_in_an_aborts_note(world: World) -> None:
    """Their expirers delete whatever a note names."""
    upload_id, _ = await started(world.main)
    await abort(await world.proxy(B, C), upload_id)
    notes = world.main.store.leftover_segments
    (note,) = await notes.listed(10)
    assert (note.key, await notes._segments(note)) == (marker_key(KEY, upload_id.encode()), ())
    assert await world.parts() == 0


# ---------------------------------------------------------------------------------------------------------------- buckets


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_a_slow_bucket_request_spares_the_next_bucket(world: World, method: str) -> None:
    """Objects, uploads and the name of the bucket that another client has created meanwhile stay."""
    main, other = world.main, await world.proxy()
    await started(main, b"of the first bucket")
    open_uploads = []

    async def use_the_bucket() -> None:
        await other("PUT", "/bucket")
        assert (await finish(other, *await started(other))).status == 200
        open_uploads.append(await started(other, b"open"))

    if method == "PUT":
        await main("DELETE", "/bucket")
    once_before(main.store.containers, "_put_account_row", use_the_bucket)
    assert (await main(method, "/bucket")).status < 300
    assert (await other("GET", "/bucket/key")).body == b"new"
    assert (await finish(other, *open_uploads[0])).status == 200
    assert await BucketNames(other.store, other.store.now_us).owner(b"bucket") == ACCOUNT
    assert await world.parts() == 1


async def test_an_upload_ends_with_a_container_that_swift_deletes(world: World) -> None:
    """The next bucket of the name does not inherit it, and the aborter deletes its parts."""
    main, store = world.main, world.main.store
    upload_id, parts = await started(main)
    await store.delete_container(ACCOUNT, b"bucket")
    await store.create_container(ACCOUNT, b"bucket", {})
    assert (await main("GET", "/bucket", query="uploads")).texts("Upload/UploadId") == []
    assert (await finish(main, upload_id, parts)).code == "NoSuchUpload"
    await Unfinished(store, store.now_us).maintain(ACCOUNT, b"bucket", WEEK_US, take)
    assert await world.parts() == 0


async def test_deleting_a_bucket_reads_no_parts_while_a_device_is_away(world: World) -> None:
    """None of them can go yet, and a bucket may have millions. The aborter deletes them when the device is back."""
    store, cut = world.main.store, await world.proxy(A, B)
    await finish(cut, *await started(cut))
    await cut("DELETE", "/bucket/key")
    looks: list[None] = []

    async def poll() -> None:
        looks.append(None)

    once_before(cut.store.leftover_segments.owners, "in_use", poll)
    assert (await cut("DELETE", "/bucket")).status == 204
    assert not looks
    assert len(await certain_rows(store.containers, ACCOUNT, PARTS, b"")) == 1
    await Unfinished(store, store.now_us).maintain(ACCOUNT, b"bucket", WEEK_US, take)
    assert not await certain_rows(store.containers, ACCOUNT, PARTS, b"")


async def test_an_upload_survives_a_deletion_that_is_undone(world: World) -> None:
    """A row that one device has makes DeleteBucket fail, and moves the bucket's creation."""
    main, store = world.main, world.main.store
    upload_id, parts = await started(main)
    _, row = store.containers._row(KEY, store.cluster.clock.stamp(), 0, 0, b"", False)

    async def row_arrives() -> None:
        for device in (A, B):
            await world.on_device(device, row)

    once_before(store.catalogs, "delete_catalog", row_arrives)
    assert (await main("DELETE", "/bucket")).code == "BucketNotEmpty"
    assert (await finish(await world.proxy(B, C), upload_id, parts)).status == 200


async def test_a_write_to_a_deleted_bucket_takes_back_only_itself(world: World) -> None:
    """It stalls after it has found the bucket gone. What the next bucket has under its key stays."""
    main, other = world.main, await world.proxy(ahead_s=1)
    await other("DELETE", "/bucket")
    write_row = main.store.containers.write_row

    async def stalled(*arguments: Any, **keywords: Any) -> Any:
        try:
            return await write_row(*arguments, **keywords)
        except NoSuchContainer:
            await other("PUT", "/bucket")
            await other("PUT", "/bucket/key", b"acknowledged")
            raise

    main.store.containers.write_row = stalled
    assert (await main("PUT", "/bucket/key", b"late")).code == "NoSuchBucket"
    assert (await other("GET", "/bucket/key")).body == b"acknowledged"


# ------------------------------------------------------------------------------------------------------------ stray parts


async def test_the_aborter_deletes_only_stray_parts(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Page by page, and only while every device answers. Parts of objects and of open uploads stay."""
    monkeypatch.setattr("proxy.s3.objects.stray_parts._PAGE", 2)
    main, store = world.main, world.main.store
    upload_id, parts = await started(main)
    await finish(main, upload_id, parts)
    await started(main)
    stray = part_name(b"key", upload_id.encode(), 2, 0, bytes(4))
    await store.put_object(ACCOUNT, PARTS, stray, BytesBody(b"late"), PutObjectRequest())
    for maintainer, left in ((await world.site.proxy(A, B), 3), (store, 2)):
        unfinished = Unfinished(maintainer, store.now_us)
        while (await unfinished.maintain(ACCOUNT, b"bucket", WEEK_US, take)).sweeping:
            pass
        assert await world.parts() == left
    assert (await main("GET", "/bucket/key")).body == b"new"


async def test_a_part_that_arrives_during_the_look_saves_its_upload(world: World) -> None:
    """The aborter checks the age again under the claim."""
    upload_id, _ = await started(world.main)
    late = await world.proxy(ahead_s=8 * 86_400)
    unfinished = Unfinished(late.store, late.store.now_us)
    once_before(unfinished._uploads, "claim", lambda: send(late, upload_id, 2, b"more"))
    held = await unfinished.maintain(ACCOUNT, b"bucket", WEEK_US, take)
    assert (held.aborted, held.upload_count, await world.parts()) == (0, 1, 2)
