"""MinIO's extensions and other APIs at the S3 endpoint: each is carried out or refused."""

import json

import pytest

from tests.proxy.s3.steps import contents, keep_versions

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status>%b</VersioningConfiguration>"


async def test_extensions_are_refused_and_change_nothing(world):
    """Headers, parameters and elements of mc and minio-go get NotImplemented, by their name."""
    s3 = world.main
    await s3("PUT", "/bucket/key", b"data")
    answers = []
    for method, name in (
        ("DELETE", "x-minio-force-delete"),
        ("DELETE", "x-minio-source-deletemarker"),
        ("GET", "x-minio-extract"),
        ("PUT", "x-minio-source-mtime"),
        ("PUT", "x-amz-meta-snowball-auto-extract"),
    ):
        answers.append((name, await s3(method, "/bucket/key", headers={name: "true"})))
    for method, path, query in (
        ("GET", "/", "events=s3%3AObjectCreated%3APut"),
        ("GET", "/bucket", "events=s3%3AObjectCreated%3APut&ping=10&prefix=&suffix=a"),
        ("GET", "/bucket", "replication-metrics=2"),
        ("GET", "/bucket", "replication-check="),
        ("GET", "/bucket", "minio-inventory="),
        ("PUT", "/bucket", "qos="),
        ("GET", "/bucket/key", "lambdaArn=a"),
        ("PUT", "/bucket/key", "x-amz-meta-snowball-auto-extract=true"),
    ):
        answers.append((query.partition("=")[0], await s3(method, path, query=query)))
    for name, text in (("ExcludedPrefixes", "<Prefix>t</Prefix>"), ("ExcludeFolders", "true"), ("PurgeOnDelete", "on")):
        body = VERSIONING % f"<{name}>{text}</{name}>".encode()
        answers.append((name, await s3("PUT", "/bucket", body, query="versioning")))
    assert [name for name, answer in answers if answer.status != 501 or name.encode() not in answer.body] == []
    assert await contents(s3, "bucket") == {"key": b"data"}
    assert (await s3("GET", "/bucket", query="versioning")).text("Status") is None


async def test_what_holds_anyway_is_accepted(world):
    """Extensions that are turned off pass, and a forced deletion of a bucket succeeds only if the bucket goes."""
    s3, force = world.main, {"x-minio-force-delete": "true"}
    assert (await s3("PUT", "/bucket", headers={"x-minio-force-create": "true"})).status == 200
    await s3("PUT", "/bucket/key")
    assert (await s3("GET", "/bucket/key", query="events=1")).status == 200
    assert (await s3("DELETE", "/bucket", headers=force)).code == "BucketNotEmpty"
    assert (await s3("DELETE", "/bucket/key", headers={"x-minio-force-delete": "false"})).status == 204
    off = VERSIONING % b"<MFADelete>Disabled</MFADelete><ExcludeFolders>false</ExcludeFolders>"
    assert (await s3("PUT", "/bucket", off, query="versioning")).status == 200
    assert (await s3("DELETE", "/bucket", headers=force)).status == 204


@pytest.mark.parametrize("versioned", [False, True])
async def test_listings_show_only_the_metadata_that_the_caller_may_read(world, versioned):
    """Who may only list sees neither metadata nor tags, and names that XML can't hold are left out."""
    if versioned:
        await keep_versions(world.main)
    for key in ("a/below", "gone", "open", "secret"):
        headers = {"x-amz-meta-name": f"<{key}", "x-amz-meta-a!b": "odd", "x-amz-tagging": f"tag={key}"}
        await world.main("PUT", f"/bucket/{key}", b"", headers)
    await world.main("DELETE", "/bucket/gone")
    grants = (("s3:List*", "bucket"), (["s3:GetObject", "s3:GetObjectVersion"], "bucket/open"))
    rules = [{"Effect": "Allow", "Principal": "*", "Action": do, "Resource": f"arn:aws:s3:::{to}"} for do, to in grants]
    await world.main("PUT", "/bucket", json.dumps({"Statement": rules}).encode(), query="policy")
    for query, row in (("list-type=2", "Contents"), ("versions", "Version")):
        keys = ["gone", "open", "secret"] if versioned and row == "Version" else ["open", "secret"]
        for user, named, tagged in ((world.main, keys, keys), (world.other, ["open"], [])):
            page = await user("GET", "/bucket", query=f"delimiter=%2F&metadata=true&{query}")
            assert page.texts(f"{row}/UserMetadata/X-Amz-Meta-Name") == [f"<{key}" for key in named]
            assert page.texts(f"{row}/UserTags") == [f"tag={key}" for key in tagged]
        assert b"<User" not in (await world.main("GET", "/bucket", query=query)).body


async def test_other_apis_do_not_reach_buckets_of_their_name(world):
    """S3 Control gets MethodNotAllowed in its own document, `mc admin` stores nothing, and the buckets stay usable."""
    s3 = world.main
    for bucket in ("v20180820", "minio"):
        await s3("PUT", f"/{bucket}")
    for method in ("GET", "POST", "DELETE"):
        answer = await s3(method, "/v20180820/tags/arn:aws:s3:::bucket", headers={"x-amz-account-id": "main"})
        assert answer.xml.findtext("Error/Code") == "MethodNotAllowed"
    assert (await s3("PUT", "/minio/admin/v3/config", headers={"user-agent": "MinIO madmin-go/3.0"})).status == 501
    for path in ("/v20180820/tags/a", "/minio/admin/v3/config"):
        assert (await s3("PUT", path)).status == 200
