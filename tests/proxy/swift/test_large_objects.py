"""Large objects: static, dynamic, and what S3 uploaded in parts."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from typing import Any

import msgpack
import orjson
import pytest

from proxy.http.message import Request
from proxy.identity.user_store import BytesBody
from proxy.store.entry import pack_manifest
from proxy.store.envelope import ENCRYPTION, BucketEncryption, Encryption, Mode, pack_bucket_encryption
from proxy.store.model import Manifest, PutObjectRequest, Segment
from proxy.store.store import ObjectStore
from proxy.swift.app import SwiftApp
from tests.proxy.swift.conftest import SETTINGS, Body, Cloud
from tests.support.mortal import dies_at_write


def md5(data: bytes) -> str:
    """The etag of an object with this content."""
    return hashlib.md5(data).hexdigest()


PIECES = [b"a" * 100, b"b" * 150_000, b"c" * 700_000]
PLACE = ["AUTH_science", b"s"]
WHOLE = b"".join(PIECES)
ETAG = md5("".join(md5(piece) for piece in PIECES).encode())


async def segments(cloud: Cloud) -> list[dict[str, Any]]:
    """Three segments in a container of their own, and the manifest that names them."""
    await cloud.ask("PUT", "s")
    for number, piece in enumerate(PIECES):
        await cloud.put(f"s/big/{number}", piece)
    return [
        {"path": f"/s/big/{number}", "etag": md5(piece), "size_bytes": len(piece)}
        for number, piece in enumerate(PIECES)
    ]


async def test_one_part_of_a_large_object(cloud: Cloud) -> None:
    """?part-number= gives one segment, to GET and HEAD; objects that have none ignore it, as in Swift."""
    await put_manifest(cloud, await segments(cloud))
    start = 0
    for number, piece in enumerate(PIECES, 1):
        for method in ("GET", "HEAD"):
            answer = await cloud.ask(method, f"c/big?part-number={number}")
            assert (answer.status, answer.length, answer.headers["x-parts-count"]) == (206, len(piece), "3")
            assert answer.headers["content-range"] == f"bytes {start}-{start + len(piece) - 1}/{len(WHOLE)}"
            assert answer.body == (piece if method == "GET" else b"")
        start += len(piece)
    for query, status in (("4", 416), ("9" * 30, 416), ("0", 400), ("-1", 400), ("x", 400), ("", 400)):
        assert (await cloud.ask("GET", f"c/big?part-number={query}")).status == status, query
        assert (await cloud.ask("HEAD", f"c/big?part-number={query}")).status == status, query
    assert (await cloud.ask("GET", "c/big?part-number=1", range="bytes=0-1")).status == 400
    await cloud.put("c/dynamic", b"", x_object_manifest="s/big")
    for name, data in (("c/dynamic", WHOLE), ("s/big/0", PIECES[0])):
        answer = await cloud.ask("GET", f"{name}?part-number=2")
        assert (answer.status, answer.body == data) == (200, True)


async def put_manifest(cloud: Cloud, manifest: Any, path: str = "c/big", **headers: str) -> Any:
    """PUT a manifest."""
    return await cloud.ask("PUT", f"{path}?multipart-manifest=put", orjson.dumps(manifest), **headers)


async def test_a_static_large_object(cloud: Cloud) -> None:
    """It reads as one object, by its own etag, in any range; its list can be got and put again."""
    manifest = await segments(cloud)
    put = await put_manifest(
        cloud, manifest, etag=ETAG, x_object_meta_a="1", content_type="x/y", x_static_large_object="true"
    )
    assert (put.status, put.headers["etag"]) == (201, f'"{ETAG}"')
    got = await cloud.ask("GET", "c/big")
    assert (got.status, got.body == WHOLE, got.headers["etag"]) == (200, True, f'"{ETAG}"')
    assert (got.headers["x-static-large-object"], got.headers["x-object-meta-a"]) == ("True", "1")
    head = await cloud.ask("HEAD", "c/big")
    assert (head.length, head.headers["content-type"]) == (len(WHOLE), "x/y")
    part = await cloud.ask("GET", "c/big", range="bytes=90-200000")
    assert (part.status, part.body == WHOLE[90:200001]) == (206, True)
    several = await cloud.ask("GET", "c/big", range="bytes=99-100,150099-150100")
    assert b"\r\n\r\nab\r\n" in several.body
    assert b"\r\n\r\nbc\r\n" in several.body
    assert (await cloud.ask("GET", "c/big", if_none_match=ETAG)).status == 304
    rows = (await cloud.ask("GET", "c?format=json")).json()
    assert [(row["name"], row["bytes"], row["slo_etag"]) for row in rows] == [("big", len(WHOLE), f'"{ETAG}"')]
    listed = await cloud.ask("GET", "c/big?multipart-manifest=get")
    assert [(row["name"], row["bytes"], row["hash"]) for row in listed.json()] == [
        (row["path"], row["size_bytes"], row["etag"]) for row in manifest
    ]
    assert listed.headers["content-type"].startswith("application/json")
    head = await cloud.ask("HEAD", "c/big?multipart-manifest=get")
    assert (head.length, head.headers["etag"]) == (len(listed.body), md5(listed.body))
    raw = await cloud.ask("GET", "c/big?multipart-manifest=get&format=raw")
    assert (await cloud.ask("PUT", "c/again?multipart-manifest=put", raw.body)).headers["etag"] == f'"{ETAG}"'


async def test_ranges_of_segments(cloud: Cloud) -> None:
    """A segment may be a piece of an object, and an object may be in it twice."""
    manifest = await segments(cloud)
    manifest[1] |= {"range": "10-19"}
    manifest[2] |= {"range": "-5"}
    assert (await put_manifest(cloud, [*manifest, manifest[0]])).status == 201
    assert (await cloud.ask("GET", "c/big")).body == PIECES[0] + PIECES[1][10:20] + PIECES[2][-5:] + PIECES[0]
    rows = (await cloud.ask("GET", "c/big?multipart-manifest=get")).json()
    assert [row.get("range") for row in rows] == [None, "10-19", f"{len(PIECES[2]) - 5}-{len(PIECES[2]) - 1}", None]


async def test_manifests_that_are_refused(cloud: Cloud) -> None:
    """Every segment that is wrong is told, as text or as JSON, and nothing is stored."""
    manifest = await segments(cloud)
    await cloud.put("s/empty", b"")
    wrong = [
        {"path": "/s/big/0", "etag": "0" * 32},
        {"path": "/s/big/1", "size_bytes": 1},
        {"path": "/s/missing"},
        {"path": "/none/x"},
        {"path": "/s/empty"},
        {"path": "/s/big/0", "range": "500-"},
        manifest[2],
    ]
    refused = await put_manifest(cloud, wrong, accept="application/json")
    assert refused.status == 400
    assert [problem for _, problem in refused.json()["Errors"]] == [
        "Etag Mismatch",
        "Unsatisfiable Range",
        "Size Mismatch",
        "404 Not Found",
        "404 Not Found",
        "Too small; each segment must be at least 1 byte.",
    ]
    assert "/s/missing, 404 Not Found" in (await put_manifest(cloud, wrong)).lines
    assert (await put_manifest(cloud, [{"path": "/c/big"}])).status == 400
    assert (await put_manifest(cloud, manifest, etag="0" * 32)).status == 422
    assert (await put_manifest(cloud, [manifest[0]] * 21)).status == 413
    assert (await put_manifest(cloud, manifest, path="none/big")).status == 404
    assert (await put_manifest(cloud, {})).status == 400
    assert (await cloud.ask("GET", "c/big")).status == 404


async def test_segments_that_changed(cloud: Cloud) -> None:
    """An object whose segment was overwritten or deleted is 409 rather than other bytes."""
    await put_manifest(cloud, await segments(cloud))
    await cloud.put("s/big/0", b"other")
    assert (await cloud.ask("GET", "c/big")).status == 409
    await put_manifest(cloud, await segments(cloud))
    await cloud.put("s/big/1", b"other")
    with pytest.raises(Exception, match="segment"):  # the answer has begun: it breaks off
        await cloud.ask("GET", "c/big")


async def test_manifests_within_manifests(cloud: Cloud) -> None:
    """A static large object can be a segment of another."""
    await put_manifest(cloud, await segments(cloud))
    assert (await put_manifest(cloud, [{"path": "/c/big"}, {"path": "/s/big/0"}], path="c/outer")).status == 201
    assert (await cloud.ask("GET", "c/outer")).body == WHOLE + PIECES[0]
    deleted = await cloud.ask("DELETE", "c/outer?multipart-manifest=delete", accept="application/json")
    assert (deleted.status, deleted.json()["Number Deleted"]) == (200, 5)
    assert await cloud.names("c") == await cloud.names("s") == []


async def test_deleting_with_the_segments(cloud: Cloud) -> None:
    """?multipart-manifest=delete takes the segments along; a plain DELETE leaves them."""
    await put_manifest(cloud, await segments(cloud))
    assert (await cloud.ask("DELETE", "c/big")).status == 204
    assert len(await cloud.names("s")) == 3
    await put_manifest(cloud, await segments(cloud))
    await cloud.ask("DELETE", "s/big/1")
    gone = (await cloud.ask("DELETE", "c/big?multipart-manifest=delete", accept="application/json")).json()
    assert (gone["Number Deleted"], gone["Number Not Found"], gone["Response Status"]) == (3, 1, "200 OK")
    await cloud.put("c/plain")
    plain = (await cloud.ask("DELETE", "c/plain?multipart-manifest=delete", accept="application/json")).json()
    assert (plain["Response Status"], len(plain["Errors"])) == ("400 Bad Request", 1)
    none = (await cloud.ask("DELETE", "c/none?multipart-manifest=delete", accept="application/json")).json()
    assert (none["Response Status"], none["Number Not Found"]) == ("200 OK", 1)
    assert await cloud.names("c") == ["plain"]


async def test_a_post_keeps_the_manifest(cloud: Cloud) -> None:
    """New metadata for a large object leaves it one."""
    await put_manifest(cloud, await segments(cloud))
    assert (await cloud.ask("POST", "c/big", x_object_meta_b="2")).status == 202
    got = await cloud.ask("GET", "c/big")
    assert (got.body == WHOLE, got.headers["x-object-meta-b"]) == (True, "2")


async def test_a_dynamic_large_object(cloud: Cloud) -> None:
    """It is whatever segments there are when it is asked for."""
    await segments(cloud)
    put = await cloud.put("c/big", b"", x_object_manifest="s/big%2F")
    assert put.headers["etag"] == md5(b"")
    got = await cloud.ask("GET", "c/big")
    assert (got.body == WHOLE, got.headers["etag"]) == (True, f'"{ETAG}"')
    assert got.headers["x-object-manifest"] == "s/big%2F"
    assert "x-static-large-object" not in got.headers
    assert (await cloud.ask("HEAD", "c/big")).length == len(WHOLE)
    assert (await cloud.ask("GET", "c/big", range="bytes=95-104")).body == b"aaaaabbbbb"
    assert (await cloud.ask("GET", "c/big", if_none_match=ETAG)).status == 304
    await cloud.put("s/big/3", b"more")
    assert (await cloud.ask("GET", "c/big")).body == WHOLE + b"more"
    raw = await cloud.ask("GET", "c/big?multipart-manifest=get")
    assert (raw.body, raw.headers["etag"]) == (b"", md5(b""))
    await cloud.ask("DELETE", "c/big")
    assert len(await cloud.names("s")) == 4


@pytest.mark.parametrize("manifest", ["c/disk1/", "/c/disk1/", "c/disk1%2F"])
async def test_a_prefix_keeps_its_slash(cloud: Cloud, manifest: str) -> None:
    """The segments of `disk10/` are no part of `disk1/`, whether it is put, posted, or copied as bytes or as a manifest."""
    await cloud.put("c/disk1/0", b"first")
    await cloud.put("c/disk10/0", b"tenth")
    await cloud.put("c/put", b"", x_object_manifest=manifest)
    await cloud.put("c/posted", b"")
    await cloud.ask("POST", "c/posted", x_object_manifest=manifest)
    await cloud.ask("COPY", "c/put?multipart-manifest=get", destination="c/linked")
    await cloud.ask("COPY", "c/put", destination="c/copied")
    for name in ("put", "posted", "linked", "copied"):
        got = await cloud.ask("GET", f"c/{name}")
        shown = None if name == "copied" else manifest.lstrip("/")
        assert (got.body, got.headers.get("x-object-manifest")) == (b"first", shown), name


async def test_a_prefix_without_a_slash_gets_none(cloud: Cloud) -> None:
    """Earlier versions stored every prefix so, and their manifests read as before."""
    await cloud.put("c/disk1/0", b"first")
    await cloud.put("c/disk10/0", b"tenth")
    await cloud.store.put_object("AUTH_science", b"c", b"old", BytesBody(b""), PutObjectRequest("", {"dlo": "c/disk1"}))
    got = await cloud.ask("GET", "c/old")
    assert (got.body, got.headers["x-object-manifest"]) == (b"firsttenth", "c/disk1")


async def test_dynamic_manifests_of_nothing(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """No segments are an empty object, no container is 404; too many are a conflict."""
    monkeypatch.setattr("proxy.store.reads.dynamic_large.SEGMENTS_MAX", 5)
    await cloud.put("c/big", b"", x_object_manifest="none/x")
    assert (await cloud.ask("GET", "c/big")).status == 404
    await cloud.ask("PUT", "none")
    got = await cloud.ask("GET", "c/big")
    assert (got.status, got.body) == (200, b"")
    await cloud.put("c/many", b"", x_object_manifest="c/seg")
    for number in range(6):
        await cloud.put(f"c/seg{number:03}", b"x")
    assert (await cloud.ask("GET", "c/many")).status == 409


async def test_what_s3_uploaded_in_parts(cloud: Cloud) -> None:
    """A multipart upload reads as a large object whose parts have no names."""
    await cloud.store.create_container("AUTH_science", b"\x00uploads", {})
    pieces = []
    for number, piece in enumerate(PIECES):
        name = b"part%d" % number
        info = await cloud.store.put_object("AUTH_science", b"\x00uploads", name, BytesBody(piece), PutObjectRequest())
        pieces.append(Segment("AUTH_science", b"\x00uploads", name, len(piece), info.etag))
    await cloud.store.put_manifest(
        "AUTH_science", b"c", b"big", Manifest(tuple(pieces), owned=True), f"{ETAG}-3", len(WHOLE), PutObjectRequest()
    )
    got = await cloud.ask("GET", "c/big")
    assert (got.body == WHOLE, got.headers["etag"]) == (True, f'"{ETAG}"')
    assert got.headers["x-static-large-object"] == "True"
    assert (await cloud.ask("GET", "c/big?multipart-manifest=get")).json() == []
    assert (await cloud.ask("GET", "c/big?part-number=2")).body == PIECES[1]
    copied = await cloud.ask("COPY", "c/big?multipart-manifest=get", destination="c/copy")
    assert (copied.status, copied.headers["etag"]) == (201, md5(WHOLE))
    assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete")).status == 200
    assert (await cloud.ask("GET", "c/copy")).body == WHOLE


async def test_what_s3_sees_of_large_objects(cloud: Cloud) -> None:
    """The model has them as manifests whose etag is no MD5, so that an S3 client does not take it for one."""
    await put_manifest(cloud, await segments(cloud))
    await cloud.put("c/dynamic", b"", x_object_manifest="s/big/")
    for name in (b"big", b"dynamic"):
        opened = await cloud.store.open_object("AUTH_science", b"c", name)
        assert (opened.info.etag, opened.info.size_bytes) == (f"{ETAG}-3", len(WHOLE))
        stream = opened.stream(90, 200_000)
        pieces = []
        while piece := await stream.read():
            pieces.append(bytes(piece))
        await stream.aclose()
        assert b"".join(pieces) == WHOLE[90:200_000]


async def test_conditional_writes_of_large_objects(cloud: Cloud) -> None:
    """If-Match means the etag that the client was shown."""
    await put_manifest(cloud, await segments(cloud))
    assert (await cloud.ask("PUT", "c/big", b"x", if_match="other")).status == 412
    assert (await cloud.ask("PUT", "c/big", b"x", if_match=f'"{ETAG}"')).status == 201
    await put_manifest(cloud, await segments(cloud))
    assert (await cloud.ask("DELETE", "c/big", if_match=ETAG)).status == 204


@pytest.mark.medium
async def test_a_deletion_with_segments_that_broke_off_can_be_repeated(cloud: Cloud) -> None:
    """Whoever dies amid ?multipart-manifest=delete leaves the manifest as long as there are segments."""
    step, died = 0, True
    while died:
        step += 1
        assert (await put_manifest(cloud, await segments(cloud))).status == 201

        async def delete(store: ObjectStore) -> None:
            other = SwiftApp(store, cloud.identity, SETTINGS, cloud.time)
            headers = {b"x-auth-token": cloud.tokens["ada"].encode()}
            target = b"/v1/AUTH_science/c/big?multipart-manifest=delete"
            await other.handle(Request("DELETE", target, headers, Body(b""), "test", "tx"))

        died = await dies_at_write(cloud.cluster, step, delete)
        await cloud.ask("DELETE", "c/big?multipart-manifest=delete")
        assert (await cloud.ask("GET", "c/big")).status == 404, step
        assert await cloud.names("s") == [], step
    assert step > 5


async def test_before_the_upgrade_only_what_release_0_2_reads_is_stored(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Inline data is refused. A manifest of objects has the former version and rows, and still shows its details."""
    monkeypatch.setattr("proxy.swift.objects.segments.has_format_3", lambda _: False)
    manifest = await segments(cloud)
    refused = await put_manifest(cloud, [{"data": "YQ=="}, *manifest])
    assert (refused.status, b"ringstead upgrade finish" in refused.body) == (400, True)
    assert (await put_manifest(cloud, [manifest[0], manifest[1] | {"range": "1-2"}])).status == 201
    info = await cloud.store.head_object("AUTH_science", b"c", b"big")
    assert (info.metadata, info.manifest is not None) == ({}, True)
    version, _, places, _, rows = msgpack.unpackb(pack_manifest(info.manifest))
    assert (version, [(places[row[0]], row[4:]) for row in rows]) == (1, [(PLACE, []), (PLACE, [1])])
    listed = await cloud.ask("GET", "c/big?multipart-manifest=get")
    assert [row["bytes"] for row in listed.json()] == [len(PIECES[0]), len(PIECES[1])]
    assert (await cloud.ask("HEAD", "c/big")).headers["x-manifest-etag"] == md5(listed.body)


async def test_manifests_of_release_0_2(cloud: Cloud) -> None:
    """Without details they are read, listed, copied and deleted with their nested segments."""
    await put_manifest(cloud, await segments(cloud), path="c/inner")
    old = (Segment("AUTH_science", b"c", b"inner", 10, f"{ETAG}-3", 95, whole=False),)
    await cloud.store.put_manifest(
        "AUTH_science", b"c", b"big", Manifest(old, owned=False), "e-1", 10, PutObjectRequest()
    )
    assert (await cloud.ask("GET", "c/big")).body == WHOLE[95:105]
    (row,) = (await cloud.ask("GET", "c/big?multipart-manifest=get")).json()
    assert (row["bytes"], row["range"], row["content_type"]) == (10, "95-104", "application/octet-stream")
    assert (await cloud.ask("COPY", "c/big?multipart-manifest=get", destination="c/copy")).status == 201
    assert (await cloud.ask("GET", "c/copy")).body == WHOLE[95:105]
    assert "Number Deleted: 5" in (await cloud.ask("DELETE", "c/big?multipart-manifest=delete")).lines


async def test_a_dynamic_manifest_of_release_0_2_is_not_its_own_segment(cloud: Cloud) -> None:
    """It reads as it did; a new one in the same place has its own bytes."""
    await cloud.put("c/p1", b"one")
    await cloud.store.put_object("AUTH_science", b"c", b"p2", BytesBody(b"two"), PutObjectRequest("", {"dlo": "c/p"}))
    assert (await cloud.ask("GET", "c/p2")).body == b"one"
    await cloud.put("c/p2", b"two", x_object_manifest="c/p")
    assert (await cloud.ask("GET", "c/p2")).body == b"onetwo"


async def test_s3_reads_inline_data(cloud: Cloud) -> None:
    """The store's own stream has it, between the segments."""
    first = (await segments(cloud))[0]
    await put_manifest(cloud, [{"data": "aGVhZA=="}, first, {"data": "dGFpbA=="}])
    info, data = await cloud.store.read_object("AUTH_science", b"c", b"big")
    assert (data, info.etag[-2:]) == (b"head" + PIECES[0] + b"tail", "-3")


@pytest.mark.medium
async def test_inline_data_up_to_the_size_of_a_manifest(cloud: Cloud) -> None:
    """Megabytes of it are stored, read and replaced; a longer manifest is 413."""
    await cloud.put("c/o")
    data = bytes(range(256)) * 20_000
    assert (await put_manifest(cloud, [{"data": b64encode(data).decode()}, {"path": "c/o"}])).status == 201
    assert (await cloud.ask("GET", "c/big")).body == data + b"data"
    refused = await put_manifest(cloud, [{"data": b64encode(data * 2).decode()}, {"path": "c/o"}])
    assert (refused.status, refused.body) == (413, b"Manifest File > 8388608 bytes")
    await cloud.put("c/big")


async def test_no_inline_data_where_objects_are_encrypted(cloud: Cloud) -> None:
    """A manifest is stored as plaintext, so it must hold no content there."""
    await cloud.put("c/o")
    encrypted = {ENCRYPTION: pack_bucket_encryption(BucketEncryption(Encryption(Mode.S3)))}
    await cloud.store.create_container("AUTH_science", b"secret", encrypted)
    refused = await put_manifest(cloud, [{"data": "YQ=="}, {"path": "c/o"}], path="secret/big")
    assert (refused.status, b"encrypt" in refused.body) == (400, True)
    assert (await put_manifest(cloud, [{"path": "c/o"}], path="secret/big")).status == 201
