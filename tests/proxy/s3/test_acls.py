"""S3's access control lists: who gets in by them, and how they are set and shown."""

from __future__ import annotations

import pytest

from proxy.http.message import Request
from proxy.store.streams import BytesBody
from tests.proxy.s3.client import Answer, S3Client, S3World

OWNERSHIP = "<OwnershipControls><Rule><ObjectOwnership>{}</ObjectOwnership></Rule></OwnershipControls>"


async def anybody(world: S3World, method: str, path: str, body: bytes = b"") -> int:
    """The status of a request without a signature."""
    headers = {b"host": b"localhost", b"content-length": b"%d" % len(body)}
    request = Request(method, path.encode(), headers, BytesBody(body), "test", "tx")
    return (await world.app.handle(request)).status


def grants(answer: Answer) -> list[tuple[str, str]]:
    """Permission and grantee of each grant that an ACL shows."""
    found = []
    for grant in answer.xml.iter("{http://s3.amazonaws.com/doc/2006-03-01/}Grant"):
        texts = {node.tag.rpartition("}")[2]: node.text or "" for node in grant.iter()}
        found.append((texts["Permission"], texts.get("URI", "").rpartition("/")[2] or texts["DisplayName"]))
    return found


async def test_objects_are_public_one_by_one(world: S3World) -> None:
    """By a canned ACL of the object: its bucket stays closed, also to lists and writes."""
    main = world.main
    await main("PUT", "/bucket/open", b"x", {"x-amz-acl": "public-read"})
    await main("PUT", "/bucket/closed", b"x")
    await main("PUT", "/bucket/users", b"x", {"x-amz-acl": "authenticated-read"})
    assert [await anybody(world, "GET", f"/bucket/{key}") for key in ("open", "closed", "users")] == [200, 403, 403]
    assert (await world.other("GET", "/bucket/users")).status == 200
    assert [await anybody(world, "GET", "/bucket"), await anybody(world, "PUT", "/bucket/open", b"y")] == [403, 403]
    assert grants(await main("GET", "/bucket/open", query="acl")) == [("READ", "AllUsers"), ("FULL_CONTROL", "T. main")]
    assert (await main("PUT", "/bucket/open", headers={"x-amz-acl": "private"}, query="acl")).status == 200
    assert await anybody(world, "GET", "/bucket/open") == 403
    await main("PUT", "/bucket/copy", headers={"x-amz-copy-source": "bucket/users"})
    assert grants(await main("GET", "/bucket/copy", query="acl")) == [("FULL_CONTROL", "T. main")]


async def test_a_buckets_list_gives_its_listing_and_writes(world: S3World) -> None:
    """Not its objects, which have their own."""
    main = world.main
    assert (await main("PUT", "/shared", headers={"x-amz-acl": "public-read-write"})).status == 200
    await main("PUT", "/shared/key", b"x")
    assert await anybody(world, "GET", "/shared") == 200
    assert await anybody(world, "GET", "/shared/key") == 403
    assert await anybody(world, "PUT", "/shared/theirs", b"y") == 200
    assert await anybody(world, "DELETE", "/shared/theirs") == 204
    assert await anybody(world, "DELETE", "/shared") == 403
    assert grants(await main("GET", "/shared", query="acl"))[:2] == [("READ", "AllUsers"), ("WRITE", "AllUsers")]


@pytest.mark.parametrize(
    ("permission", "allowed"),
    [
        ("read", {"GET "}),
        ("write", {"PUT /new"}),
        ("read-acp", {"GET ?acl"}),
        ("write-acp", {"PUT ?acl"}),
        ("full-control", {"GET ", "PUT /new", "GET ?acl", "PUT ?acl"}),
    ],
)
async def test_each_permission_gives_what_it_says(world: S3World, permission: str, allowed: set[str]) -> None:
    """For a user who is named by id."""
    other = world.other
    headers = {f"x-amz-grant-{permission}": f'id="{other.user.id}"'}
    assert (await world.main("PUT", "/bucket", headers=headers, query="acl")).status == 200
    got = set()
    for request in ("GET ", "PUT /new", "GET ?acl", "PUT ?acl"):
        method, _, rest = request.partition(" ")
        path, _, query = rest.partition("?")
        given = headers if query and method == "PUT" else {}
        answer = await other(method, f"/bucket{path}", b"", given, query)
        got |= {request} if answer.status == 200 else set()
    assert got == allowed


async def test_a_list_can_be_read_changed_and_put_back(world: S3World) -> None:
    """As a document, with users by id or email and with groups; it is shown without its owner if it was set so."""
    main = world.main
    await world.identity.add_user("third", "mail", display_name="Mail", email="mail@example.org")
    headers = {"x-amz-grant-write": f'emailAddress="mail@example.org", id={world.other.user.id}'}
    assert (await main("PUT", "/bucket", headers=headers, query="acl")).status == 200
    shown = await main("GET", "/bucket", query="acl")
    assert grants(shown) == [("WRITE", "Mail"), ("WRITE", "T. other")]
    group = b"http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
    more = (
        b"<Grant><Grantee><URI>%b</URI></Grantee><Permission>READ_ACP</Permission></Grant></AccessControlList>" % group
    )
    changed = shown.body.replace(b"</AccessControlList>", more)
    assert (await main("PUT", "/bucket", changed, query="acl")).status == 200
    assert grants(await main("GET", "/bucket", query="acl")) == [("READ_ACP", "AuthenticatedUsers"), *grants(shown)]
    assert (await world.other("GET", "/bucket", query="acl")).status == 200


async def test_who_writes_an_object_owns_it(world: S3World) -> None:
    """Unless the bucket says otherwise: then its project does. The bucket's project can always read and delete it."""
    main, other = world.main, world.other
    await main("PUT", "/bucket", headers={"x-amz-acl": "public-read-write"}, query="acl")

    async def owner(acl: str = "private") -> str | None:
        assert (await other("PUT", "/bucket/theirs", b"x", {"x-amz-acl": acl})).status == 200
        return (await main("GET", "/bucket/theirs", query="acl")).text("Owner/DisplayName")

    assert await owner() == "T. other"
    assert (await other("GET", "/bucket/theirs")).status == 200
    assert (await main("GET", "/bucket/theirs")).status == 200
    for ownership, name in (("BucketOwnerPreferred", "T. main"), ("ObjectWriter", "T. other")):
        assert (
            await main("PUT", "/bucket", OWNERSHIP.format(ownership).encode(), query="ownershipControls")
        ).status == 200
        assert await owner("bucket-owner-full-control") == name


async def test_public_lists_can_be_blocked(world: S3World) -> None:
    """Those that there are have no effect, and no new one is taken."""
    main = world.main
    await main("PUT", "/bucket", headers={"x-amz-acl": "public-read"}, query="acl")
    await main("PUT", "/bucket/key", b"x", {"x-amz-acl": "public-read"})
    flags = b"<IgnorePublicAcls>true</IgnorePublicAcls><BlockPublicAcls>true</BlockPublicAcls>"
    block = b"<PublicAccessBlockConfiguration>%b</PublicAccessBlockConfiguration>" % flags
    assert [await anybody(world, "GET", path) for path in ("/bucket", "/bucket/key")] == [200, 200]
    assert (await main("PUT", "/bucket", block, query="publicAccessBlock")).status == 200
    assert [await anybody(world, "GET", path) for path in ("/bucket", "/bucket/key")] == [403, 403]
    assert (await main("PUT", "/bucket/new", b"", {"x-amz-acl": "public-read"})).code == "AccessDenied"


async def test_lists_can_be_switched_off(world: S3World) -> None:
    """By BucketOwnerEnforced, once the bucket's own grants nothing: objects' lists have no effect then."""
    main = world.main
    enforced = OWNERSHIP.format("BucketOwnerEnforced").encode()
    await main("PUT", "/bucket", headers={"x-amz-acl": "public-read"}, query="acl")
    await main("PUT", "/bucket/key", b"x", {"x-amz-acl": "public-read"})
    refused = await main("PUT", "/bucket", enforced, query="ownershipControls")
    assert (refused.status, refused.code) == (400, "InvalidBucketAclWithObjectOwnership")
    await main("PUT", "/bucket", headers={"x-amz-acl": "private"}, query="acl")
    assert (await main("PUT", "/bucket", enforced, query="ownershipControls")).status == 200
    assert await anybody(world, "GET", "/bucket/key") == 403
    assert (await main("PUT", "/bucket/new", b"", {"x-amz-acl": "public-read"})).code == "AccessControlListNotSupported"
    assert (await main("PUT", "/bucket/new", b"", {"x-amz-acl": "bucket-owner-full-control"})).status == 200


async def test_who_may_list_learns_what_is_missing(world: S3World) -> None:
    """Others are told of missing objects as of those that they may not read."""
    main = world.main
    assert await anybody(world, "GET", "/bucket/missing") == 403
    await main("PUT", "/bucket", headers={"x-amz-acl": "public-read"}, query="acl")
    assert await anybody(world, "GET", "/bucket/missing") == 404


async def test_what_makes_no_sense_is_refused(world: S3World) -> None:
    """Unknown people, groups and names, and two lists at once; nothing is stored then."""
    main: S3Client = world.main
    for headers, code in (
        ({"x-amz-acl": "public-ready"}, "InvalidArgument"),
        ({"x-amz-grant-read": "id=nobody"}, "InvalidArgument"),
        ({"x-amz-grant-read": "uri=http://acs.amazonaws.com/groups/s3/Nobody"}, "InvalidArgument"),
        ({"x-amz-grant-read": "emailAddress=nobody@example.org"}, "UnresolvableGrantByEmailAddress"),
        ({"x-amz-grant-read": f"id={main.user.id}", "x-amz-acl": "private"}, "InvalidRequest"),
    ):
        for path, query in (("/bucket", "acl"), ("/bucket/key", ""), ("/new-bucket", "")):
            assert (await main("PUT", path, b"", headers, query)).code == code, (headers, path)
    assert (await main("GET", "/bucket/key")).code == "NoSuchKey"
    assert (await main("HEAD", "/new-bucket")).status == 404
