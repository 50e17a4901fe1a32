"""With the cluster's default on, no new object's text reaches a device, and no process guesses that it is off."""

from __future__ import annotations

from collections.abc import AsyncIterator

import orjson
import pytest

from proxy.store.cache import STALE_S
from proxy.store.encryption.cluster_default import KNOWN_S, RECORD
from proxy.store.model import EncryptionRefused, KeysUnavailable, ObjectInfo, PutObjectRequest, Unavailable
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from ringstead.services.controller.backup_store import StoreBackups
from ringstead.services.controller.images import StoredImage, StoreImages
from ringstead.services.controller.metric_store import StoreMetrics
from storage_node.wire.codec import PROTOCOL_OF_FORMAT_5
from tests.proxy.s3.client import S3World, s3_world
from tests.proxy.s3.objects.test_encryption import KMS, OWN, S3, ask, parts, says
from tests.proxy.store.records.site import A, B, C, site_of
from tests.proxy.swift.conftest import Cloud, Time
from tests.support.small_cluster import small_cluster

PLACE = ("AUTH_a", b"c")
TEXT = b"planted text; " * 20
LARGE = TEXT * 2000


@pytest.fixture
async def world() -> AsyncIterator[S3World]:
    async with s3_world() as made:
        yield made


def is_on_devices(world: S3World, text: bytes = TEXT) -> bool:
    assert world.small is not None
    files = (path for node in world.small.nodes.values() for path in node.path.rglob("*") if path.is_file())
    return any(text in path.read_bytes() for path in files)


async def put(store: ObjectStore, name: bytes = b"o") -> ObjectInfo:
    return await store.put_object(*PLACE, name, BytesBody(TEXT), PutObjectRequest())


async def begin_upload(world: S3World, name: str) -> str:
    return f"/{name}?uploadId={(await ask(world, f'POST /{name}?uploads')).text('UploadId')}"


async def test_s3_writes_leave_no_text(world: S3World) -> None:
    """Also the later parts of an upload that began before."""
    earlier = await begin_upload(world, "earlier")
    await world.store.keys.encrypt_all()
    assert says(await ask(world, "PUT /small", body=TEXT), S3)
    assert says(await ask(world, "PUT /large", body=LARGE), S3)
    assert says(await ask(world, "PUT /copy", {"x-amz-copy-source": "bucket/large"}), S3)
    for upload in (earlier, await begin_upload(world, "parts")):
        part = await ask(world, f"PUT {upload}&partNumber=1", body=LARGE)
        assert (await ask(world, f"POST {upload}", body=parts(part.headers["etag"]))).status == 200
    for name in ("large", "copy", "earlier", "parts"):
        assert (await ask(world, f"GET /{name}")).body == LARGE
        assert (await ask(world, f"GET /{name}", {"range": "bytes=70000-70099"})).body == LARGE[70000:70100]
    assert says(await ask(world, "HEAD /parts"), S3)
    assert not is_on_devices(world)

    await world.store.keys.cluster_default.change(False)
    assert says(await ask(world, "PUT /plain", body=TEXT), {})
    assert (await ask(world, "GET /small")).body == TEXT
    assert is_on_devices(world), "the search would find nothing"


async def test_a_request_still_chooses_its_key(world: S3World) -> None:
    await world.store.keys.create("k")
    await world.store.keys.encrypt_all()
    for mode in (KMS, OWN):
        assert says(await ask(world, "PUT /o", mode, TEXT), mode)


async def test_swift_writes_leave_no_text(world: S3World) -> None:
    assert world.small is not None
    swift = Cloud(world.small, Time())
    swift.app = SwiftApp(world.store, world.identity)
    swift.tokens["ada"], _ = world.identity.issue_token(world.main.user)
    bucket = "/v1/AUTH_main/bucket"
    await world.store.keys.encrypt_all()
    await swift.put(f"{bucket}/segment", LARGE)
    await swift.put(f"{bucket}/copy", b"", x_copy_from="bucket/segment")
    manifest = [{"path": "bucket/segment"}, {"path": "bucket/copy"}]
    line = f"{bucket}/whole?multipart-manifest=put"
    assert (await swift.ask("PUT", line, orjson.dumps(manifest))).status == 201
    assert (await swift.ask("PUT", line, orjson.dumps([{"data": "YQ=="}, *manifest]))).status == 400
    assert (await swift.ask("GET", f"{bucket}/whole")).body == 2 * LARGE
    assert not is_on_devices(world)


async def test_images_backups_and_metrics_leave_no_text(world: S3World) -> None:
    store = world.store
    await store.keys.encrypt_all()

    async def pieces() -> AsyncIterator[bytes]:
        yield LARGE
        yield LARGE

    size_bytes, _ = await StoreImages(store, segment_bytes=1).save("image", pieces())
    async with StoredImage(store, "image", size_bytes - 5, "raw", 5).open() as opened:
        assert b"".join([piece async for piece in opened]) == (2 * LARGE)[5:]
    backups, metrics = StoreBackups(store), StoreMetrics(store)
    await backups.put("block", LARGE)
    await backups.lock("block", store.now_us() / 1e6 + 60)
    assert await backups.get("block") == LARGE
    await metrics.put("block", TEXT)
    assert await metrics.get("block", 3, 9) == TEXT[3:9]
    assert not is_on_devices(world)


async def test_another_process_obeys_within_seconds_and_needs_the_key() -> None:
    async with site_of() as site:
        command, proxy, keyless = await site.proxy(), await site.proxy(), await site.proxy(master_keys=[b"x" * 32])
        await proxy.create_container(*PLACE, {})
        assert (await put(proxy)).envelope is None
        await command.keys.encrypt_all()
        site.elapsed_s += KNOWN_S
        assert (await put(proxy)).envelope is not None
        with pytest.raises(KeysUnavailable):
            await put(keyless)


async def test_one_primary_tells_during_an_outage() -> None:
    async with site_of() as site:
        command = await site.proxy()
        assert not await (await site.proxy(C)).keys.cluster_default.is_on()
        await (await site.proxy(A, B)).keys.encrypt_all()
        assert [one.device.id for one in await command.keys.cluster_default.lacking()] == [C]
        assert await (await site.proxy(A)).keys.cluster_default.is_on()


async def test_nothing_is_stored_while_no_primary_tells() -> None:
    """Handoffs lack the record whether it is on or off."""
    async with small_cluster(6, local=False) as small:
        await small.store.create_container(*PLACE, {})
        await small.stop(*small.primaries(RECORD.key))
        with pytest.raises(Unavailable, match="whether objects must be encrypted"):
            await put(small.store)


async def test_an_old_answer_counts_only_for_a_minute() -> None:
    async with site_of() as site:
        default = (await site.proxy()).keys.cluster_default
        assert not await default.is_on()
        await site.stop(A, B, C)
        site.elapsed_s = STALE_S - 1
        assert not await default.is_on()
        assert default.off_until_s <= STALE_S
        site.elapsed_s = STALE_S
        with pytest.raises(Unavailable):
            await default.is_on()


async def test_it_waits_for_the_end_of_an_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    async with site_of() as site:
        store = await site.proxy()
        monkeypatch.setattr(store.cluster.replicas[C].client, "version", PROTOCOL_OF_FORMAT_5 - 1)
        with pytest.raises(EncryptionRefused, match="upgrade finish"):
            await store.keys.encrypt_all()
        assert not await store.keys.cluster_default.stored()
