"""Storage classes, and S3's other features on erasure-coded objects."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator

import pytest
import trio

from proxy.s3.buckets.expiration import Expiration
from proxy.s3.settings import PART_BYTES_MIN
from proxy.store.bodies.owners import Use, use_of
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.policies.policy import Storage, StoragePolicy
from proxy.store.store import ObjectStore
from ring.layouts import Layout
from tests.proxy.s3.buckets.test_lifecycle import DAYS, STATUS, configuration
from tests.proxy.s3.buckets.test_policies import put_policy
from tests.proxy.s3.client import Answer, S3World, s3_world
from tests.proxy.s3.objects.test_encryption import KMS, OWN, S3, ask, key_of, parts, says, source
from tests.proxy.s3.objects.test_importing import HEADER as IMPORT
from tests.proxy.s3.objects.test_importing import IDS, TAGS
from tests.proxy.s3.objects.test_multipart import begin, finish, send
from tests.proxy.s3.objects.test_post import policy, post, sign_v4
from tests.proxy.s3.steps import begin_upload, keep_versions, unpaced
from tests.support.bodies import CODED, all_fragments, layouts_of, some_bytes

ACCOUNT = "AUTH_main"
CLASS = "x-amz-storage-class"
COLD = StoragePolicy("cold", Layout(2, 1))
AS_COLD = {CLASS: "GLACIER"}
DATA, OTHER = some_bytes(1_300_000), some_bytes(200_000, 1)
"""More than one stripe, and less."""


@pytest.fixture
async def world() -> AsyncIterator[S3World]:
    """Six devices. `bucket` has the policy CODED, and GLACIER is the policy COLD."""
    async with s3_world(devices=6) as made:
        await made.store.policies.create(CODED, default=True)
        await made.store.policies.create(COLD, "GLACIER")
        await recreate(made)
        yield made


async def recreate(world: S3World, headers: dict[str, str] | None = None) -> None:
    assert (await ask(world, "DELETE /")).status == 204
    assert (await ask(world, "PUT /", headers)).status == 200


async def layouts(world: S3World, key: str, version: str | None = None) -> list[Layout | None]:
    return await layouts_of(world.store, ACCOUNT, b"bucket", key.encode(), version)


async def shown_class(world: S3World, key: str) -> str:
    """The object's class, on which all operations that show it have to agree."""
    shown = set()
    for method in ("HEAD", "GET"):
        headers = (await ask(world, f"{method} /{key}")).headers
        assert headers.get(CLASS) != "STANDARD"
        shown.add(headers.get(CLASS, "STANDARD"))
    attributes = await ask(world, f"GET /{key}?attributes", {"x-amz-object-attributes": "StorageClass"})
    shown.add(attributes.text("StorageClass"))
    for query, row in (("", "Contents"), ("&list-type=2", "Contents"), ("&versions", "Version")):
        shown.add((await ask(world, f"GET /?prefix={key}{query}")).text(f"{row}/StorageClass"))
    (agreed,) = shown
    return agreed


async def uses(world: S3World) -> set[Use]:
    return {await use_of(world.store.cluster, fragment) for fragment in all_fragments(world.small)}


def version_of(answer: Answer) -> str:
    return answer.headers["x-amz-version-id"]


@pytest.mark.parametrize("versioned", [False, True])
async def test_the_class_chooses_the_policy(world: S3World, versioned: bool) -> None:
    """STANDARD and no class mean the bucket's. A small object shows its class and stays replicated."""
    if versioned:
        await keep_versions(world.main)
    for key, headers, data, layout in (
        ("none", {}, OTHER, CODED.layout),
        ("standard", {CLASS: "STANDARD"}, OTHER, CODED.layout),
        ("cold", AS_COLD, OTHER, COLD.layout),
        ("tiny", AS_COLD, b"tiny", None),
    ):
        assert (await ask(world, f"PUT /{key}", headers, data)).status == 200
        assert (await ask(world, f"GET /{key}")).body == data
        assert await layouts(world, key) == [layout]
        assert await shown_class(world, key) == headers.get(CLASS, "STANDARD")
    assert (await ask(world, "GET /")).texts("Contents/StorageClass") == ["GLACIER", "STANDARD", "STANDARD", "GLACIER"]


@pytest.mark.parametrize("name", ["STANDARD_IA", "glacier", "coded", ""])
async def test_a_class_without_a_policy_is_refused(world: S3World, name: str) -> None:
    """By every operation that takes one, and nothing is stored."""
    await ask(world, "PUT /source", {}, b"x")
    answers = [
        await ask(world, "PUT /key", {CLASS: name}, b"x"),
        await ask(world, "PUT /key", {CLASS: name, **source("bucket/source", {})}),
        await ask(world, "POST /key?uploads", {CLASS: name}),
        await post(world.main, {"key": "key", CLASS: name, **sign_v4(world.main, policy({CLASS: name}))}, b"x"),
    ]
    assert {(answer.status, answer.code) for answer in answers} == {(400, "InvalidStorageClass")}
    assert b"This cluster has: STANDARD, GLACIER." in answers[0].body
    assert (await ask(world, "HEAD /key")).status == 404


async def test_reduced_redundancy_needs_no_policy(world: S3World) -> None:
    """Every kind of write keeps the class and uses the bucket's policy, until a policy has the class."""
    reduced = {CLASS: "REDUCED_REDUNDANCY"}
    await ask(world, "PUT /put", reduced, OTHER)
    await ask(world, "PUT /copy", source("bucket/put", {}) | reduced)
    await ask(world, "PUT /imported", {IMPORT: "object", **reduced}, OTHER)
    await post(world.main, {"key": "form", **reduced, **sign_v4(world.main, policy(reduced))}, OTHER)
    upload_id = await begin(world.main, headers=reduced)
    await finish(world.main, upload_id, [(1, await send(world.main, upload_id, 1, OTHER))])
    for key in ("put", "copy", "imported", "form", "key"):
        assert (await shown_class(world, key), await layouts(world, key)) == (reduced[CLASS], [CODED.layout]), key
    await world.store.policies.create(StoragePolicy("thin", Layout(2, 1)), reduced[CLASS])
    await ask(world, "PUT /put", reduced, OTHER)
    assert await layouts(world, "put") == [Layout(2, 1)]


async def test_an_archived_object_reads_as_restored(world: S3World) -> None:
    """`aws s3 cp` skips it otherwise."""
    await ask(world, "PUT /cold", AS_COLD, b"x")
    await ask(world, "PUT /warm", {CLASS: "REDUCED_REDUNDANCY"}, b"x")
    assert (await ask(world, "HEAD /cold")).headers["x-amz-restore"] == 'ongoing-request="false"'
    assert "x-amz-restore" not in (await ask(world, "HEAD /warm")).headers


async def test_a_new_class_works_at_once(world: S3World) -> None:
    """A proxy does not refuse it on the word of its cache."""
    assert (await ask(world, "PUT /key", {CLASS: "STANDARD_IA"})).status == 400
    await ObjectStore(world.store.cluster).policies.create(StoragePolicy("new", Layout(2, 1)), "STANDARD_IA")
    assert (await ask(world, "PUT /key", {CLASS: "STANDARD_IA"})).status == 200


async def test_a_form_chooses_a_class(world: S3World) -> None:
    """Its file has no known length, and is coded all the same."""
    fields = {"key": "key", **AS_COLD, **sign_v4(world.main, policy(AS_COLD))}
    assert (await post(world.main, fields, DATA)).status == 204
    assert (await shown_class(world, "key"), await layouts(world, "key")) == ("GLACIER", [COLD.layout])
    assert (await ask(world, "GET /key")).body == DATA


@pytest.mark.parametrize(("name", "value"), [(CLASS, "GLACIER"), ("x-amz-acl", "bucket-owner-full-control")])
async def test_a_bucket_policy_judges_a_form_by_its_fields(world: S3World, name: str, value: str) -> None:
    """A header of the same name has no effect on the object, so it must not meet the condition."""
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/*"}
    statement["Condition"] = {"StringNotEquals": {f"s3:{name}": value}}
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    assert (await put_policy(world.main, document)).status == 204
    plain = {"key": "key", **sign_v4(world.main, policy())}
    assert (await post(world.main, plain, b"data", more={name: value})).code == "AccessDenied"
    fields = {"key": "key", name: value, **sign_v4(world.main, policy({name: value}))}
    assert (await post(world.main, fields, b"data")).status == 204


@pytest.mark.medium
@pytest.mark.parametrize("storage", [Storage(CODED), Storage(COLD, "GLACIER")], ids=["bucket", "class"])
async def test_parts_get_the_policy_of_their_upload(world: S3World, storage: Storage) -> None:
    """Uploaded and copied parts are coded, the manifest remembers the choice, and a zone may fail."""
    name, first = storage.storage_class or "STANDARD", some_bytes(PART_BYTES_MIN, 2)
    await ask(world, "PUT /source", {}, DATA)
    upload_id = await begin(world.main, headers={CLASS: name})
    ranged = source("bucket/source", {}) | {"x-amz-copy-source-range": "bytes=900000-1199999"}
    copied = await ask(world, f"PUT /key?uploadId={upload_id}&partNumber=2", ranged)
    etags = [(1, await send(world.main, upload_id, 1, first)), (2, copied.text("ETag"))]
    assert (await finish(world.main, upload_id, [(1, '"0"')])).code == "InvalidPart"  # rewrites the upload's marker
    assert (await ask(world, f"GET /key?uploadId={upload_id}")).text("StorageClass") == name
    assert (await ask(world, "GET /?uploads")).text("Upload/StorageClass") == name
    assert (await finish(world.main, upload_id, etags)).status == 200
    assert await layouts(world, "key") == [storage.policy.layout] * 2
    assert (await world.store.head_object(ACCOUNT, b"bucket", b"key")).storage == storage
    assert await shown_class(world, "key") == name
    await world.small.stop(world.small.nodes[0], world.small.nodes[3])
    whole = first + DATA[900_000:1_200_000]
    assert (await ask(world, "GET /key")).body == whole
    assert (await ask(world, "GET /key", {"range": "bytes=-400000"})).body == whole[-400_000:]


async def test_an_aborted_upload_frees_its_bodies(world: S3World) -> None:
    """No record names the fragments of its parts."""
    upload_id = await begin(world.main)
    await send(world.main, upload_id, 1, OTHER)
    assert await uses(world) == {Use.NAMED}
    assert (await ask(world, f"DELETE /key?uploadId={upload_id}")).status == 204
    await until_freed(world)


async def until_freed(world: S3World) -> None:
    """The last replica gets a deletion a moment after the majority."""
    with trio.fail_after(30):
        while await uses(world) != {Use.REPLACED}:
            await trio.lowlevel.checkpoint()


@pytest.mark.medium
async def test_a_copy_has_its_own_class_and_body(world: S3World) -> None:
    """It inherits neither from its source."""
    await ask(world, "PUT /a", AS_COLD, DATA)
    await ask(world, "PUT /b", source("bucket/a", {}))
    await ask(world, "PUT /c", source("bucket/b", {}) | AS_COLD)
    assert [await shown_class(world, key) for key in "abc"] == ["GLACIER", "STANDARD", "GLACIER"]
    assert [await layouts(world, key) for key in "bc"] == [[CODED.layout], [COLD.layout]]
    assert len({fragment.body.id for fragment in all_fragments(world.small)}) == 3
    assert (await ask(world, "GET /c")).body == DATA


@pytest.mark.medium
async def test_a_copy_onto_itself_changes_the_class(world: S3World) -> None:
    """Bytes move only if the class changes. As at AWS, a copy that names no class is STANDARD."""

    async def body_id() -> bytes:
        return (await world.store.head_object(ACCOUNT, b"bucket", b"key")).storage.body.id

    itself, replacing = source("bucket/key", {}), {"x-amz-metadata-directive": "REPLACE"}
    etag = (await ask(world, "PUT /key", {"x-amz-meta-a": "b"}, OTHER)).headers["etag"]
    assert (await ask(world, "PUT /key", itself)).code == "InvalidRequest"
    assert (await ask(world, "PUT /key", itself | AS_COLD)).text("ETag") == etag
    assert (await shown_class(world, "key"), await layouts(world, "key")) == ("GLACIER", [COLD.layout])
    assert (await ask(world, "HEAD /key")).headers["x-amz-meta-a"] == "b"
    before = await body_id()
    assert (await ask(world, "PUT /key", itself | replacing | AS_COLD)).status == 200
    assert (await shown_class(world, "key"), await body_id()) == ("GLACIER", before)
    assert (await ask(world, "PUT /key", itself | replacing)).status == 200
    assert (await shown_class(world, "key"), await layouts(world, "key")) == ("STANDARD", [CODED.layout])
    assert (await ask(world, "GET /key")).body == OTHER


@pytest.mark.medium
async def test_each_version_has_its_class_and_bytes(world: S3World) -> None:
    """The null version too. A version that becomes the newest again is listed with its own class."""
    await ask(world, "PUT /key", AS_COLD, DATA)
    await keep_versions(world.main)
    second = version_of(await ask(world, "PUT /key", {}, OTHER))
    marker = version_of(await ask(world, "DELETE /key"))
    assert (await ask(world, "GET /?versions")).texts("Version/StorageClass") == ["STANDARD", "GLACIER"]
    assert [(await ask(world, f"GET /key?versionId={one}")).body for one in ("null", second)] == [DATA, OTHER]
    assert await layouts(world, "key", second) == [CODED.layout]
    assert await uses(world) == {Use.NAMED}
    for version in (marker, second):
        await ask(world, f"DELETE /key?versionId={version}")
    assert (await shown_class(world, "key"), (await ask(world, "GET /key")).body) == ("GLACIER", DATA)


@pytest.mark.medium
@pytest.mark.parametrize("locked", [False, True])
async def test_new_metadata_keep_body_and_class(world: S3World, locked: bool) -> None:
    """Tags, ACLs and locks change the record only, and a lock keeps the version."""
    await recreate(
        world, {"x-amz-bucket-object-lock-enabled": str(locked).lower(), "x-amz-object-ownership": "ObjectWriter"}
    )
    await ask(world, "PUT /key", AS_COLD, OTHER)
    before = await world.store.head_object(ACCOUNT, b"bucket", b"key")
    assert (await ask(world, "PUT /key?tagging", {}, TAGS)).status == 200
    assert (await ask(world, "PUT /key?acl", {"x-amz-acl": "authenticated-read"})).status == 200
    if locked:
        retention = (
            b"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate></Retention>"
        )
        assert (await ask(world, "PUT /key?retention", {}, retention)).status == 200
        assert (
            await ask(world, "PUT /key?legal-hold", {}, b"<LegalHold><Status>ON</Status></LegalHold>")
        ).status == 200
        assert (await ask(world, f"DELETE /key?versionId={before.version}")).status == 403
    assert before.storage.body is not None
    assert (await world.store.head_object(ACCOUNT, b"bucket", b"key")).storage == before.storage
    assert (await shown_class(world, "key"), (await ask(world, "GET /key")).body) == ("GLACIER", OTHER)
    assert await uses(world) == {Use.NAMED}


@pytest.mark.medium
@pytest.mark.parametrize("mode", [S3, KMS, OWN], ids=["SSE-S3", "SSE-KMS", "SSE-C"])
async def test_encrypted_objects_are_coded(world: S3World, mode: dict[str, str]) -> None:
    """Objects, copies and parts; ranges cross chunks, units and stripes, also with a zone down."""
    await world.store.keys.create("k")
    key = key_of(mode)
    assert says(await ask(world, "PUT /put", mode, DATA), mode)
    assert says(await ask(world, "PUT /copy", mode | source("bucket/put", mode)), mode)
    upload = f"/parts?uploadId={(await ask(world, 'POST /parts?uploads', mode)).text('UploadId')}"
    part = await ask(world, f"PUT {upload}&partNumber=1", key | source("bucket/put", mode))
    assert (await ask(world, f"POST {upload}", {}, parts(part.text("ETag")))).status == 200
    for stopped in ((), (world.small.nodes[0], world.small.nodes[3])):
        await world.small.stop(*stopped)
        for name in ("put", "copy", "parts"):
            assert await layouts(world, name) == [CODED.layout]
            assert (await ask(world, f"GET /{name}", key)).body == DATA
            for first, last in ((0, 0), (262_000, 263_000), (1_048_000, 1_049_000), (1_299_990, 1_299_999)):
                got = await ask(world, f"GET /{name}", key | {"range": f"bytes={first}-{last}"})
                assert got.body == DATA[first : last + 1]


async def test_of_racing_conditional_writes_one_wins(world: S3World) -> None:
    """The object has the winner's bytes, and If-Match sees its ETag."""
    bodies, statuses = [some_bytes(200_000, seed) for seed in range(4)], {}

    async def create(body: bytes) -> None:
        statuses[body] = (await ask(world, "PUT /key", {"if-none-match": "*"}, body)).status

    async with trio.open_nursery() as nursery:
        for body in bodies:
            nursery.start_soon(create, body)
    (winner,) = (body for body, status in statuses.items() if status == 200)
    assert set(statuses.values()) <= {200, 409, 412}
    got = await ask(world, "GET /key")
    assert (got.body, await layouts(world, "key")) == (winner, [CODED.layout])
    matching = {"if-match": got.headers["etag"]}
    assert [(await ask(world, "PUT /key", matching, DATA)).status for _ in range(2)] == [200, 412]
    assert (await ask(world, "GET /key")).body == DATA


async def test_quotas_count_the_objects_bytes(world: S3World) -> None:
    """Not the fragments', and not the empty record's."""
    await world.store.update_container(ACCOUNT, b"bucket", {"meta:quota-bytes": str(2 * len(OTHER))})
    assert (await ask(world, "PUT /a", {}, OTHER)).status == 200
    assert (await (await begin_upload(world.main, "/bucket/b", OTHER))()).status == 200
    assert (await ask(world, "PUT /c", {}, b"x")).code == "QuotaExceeded"
    assert (await ask(world, "PUT /a", AS_COLD, OTHER)).status == 200
    assert (await ask(world, "GET /")).texts("Contents/Size") == [str(len(OTHER))] * 2
    assert (await world.store.head_container(ACCOUNT, b"bucket")).size_bytes == 2 * len(OTHER)


async def test_lifecycle_rules_expire_coded_objects(world: S3World) -> None:
    """A filter sees the object's size, and the body may be freed afterwards."""
    await ask(world, "PUT /large", AS_COLD, OTHER)
    await ask(world, "PUT /small", {}, b"x")
    large = "<Filter><ObjectSizeGreaterThan>1000</ObjectSizeGreaterThan></Filter>"
    assert (await ask(world, "PUT /?lifecycle", {}, configuration(large + STATUS + DAYS))).status == 200
    await Expiration(world.store).expire_page(ACCOUNT, b"bucket", b"", world.store.now_us() + 3 * DAY_US, unpaced)
    assert (await ask(world, "GET /")).texts("Contents/Key") == ["small"]
    await until_freed(world)


async def test_an_imported_version_keeps_a_class_that_has_a_policy(world: S3World) -> None:
    """Any other class gives the bucket's policy. Ids and times are the import's."""
    await keep_versions(world.main)
    for version, name in zip(IDS, ("DEEP_ARCHIVE", "GLACIER", "MINIO_TIER"), strict=True):
        assert version_of(await ask(world, "PUT /key", {IMPORT: version, CLASS: name}, OTHER)) == version
    listed = await ask(world, "GET /?versions")
    assert listed.texts("Version/StorageClass") == ["STANDARD", "GLACIER", "STANDARD"]
    assert listed.texts("Version/LastModified") == [f"2020-09-13T12:26:4{second}.000Z" for second in (2, 1, 0)]
    assert [await layouts(world, "key", version) for version in IDS] == [[CODED.layout], [COLD.layout], [CODED.layout]]
