"""A container's Swift ACL, as S3 applies and shows it."""

from __future__ import annotations

import base64
import hashlib

import pytest

from proxy.access.authorization import LISTS, READS, WRITES, Action, Resource, Who, may
from proxy.identity.users import User
from proxy.s3.access import ACTIONS
from proxy.s3.grants import grants
from proxy.s3.request.routing import OPERATIONS
from proxy.store.bucket_settings.settings import PUBLIC_ACCESS_BLOCK, READ_ACL, WRITE_ACL, ContainerSettings
from proxy.store.model import Manifest, PutObjectRequest, Segment
from tests.proxy.s3.client import S3World

ADA = User("science", "ada")
GROUPS = "http://acs.amazonaws.com/groups/global/"
BLOCK = (
    b"<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls><IgnorePublicAcls>true</IgnorePublicAcls>"
    b"<BlockPublicPolicy>true</BlockPublicPolicy><RestrictPublicBuckets>true</RestrictPublicBuckets>"
    b"</PublicAccessBlockConfiguration>"
)


async def share(world: S3World, read: str = "", write: str = "") -> None:
    """Set the ACL of `bucket` as Swift does."""
    await world.store.update_container(world.main.user.account, b"bucket", {READ_ACL: read, WRITE_ACL: write})


def test_actions_are_of_operations_that_exist() -> None:
    """A misspelt name would close an operation to whom the ACL lets in."""
    assert set(ACTIONS) < OPERATIONS
    assert not any("Bucket" in name and action in WRITES for name, action in ACTIONS.items())


@pytest.mark.parametrize(
    ("read", "user", "reads", "lists"),
    [
        ("", ADA, False, False),
        ("science:ada", ADA, True, True),
        ("*:*", ADA, True, True),
        ("*:*", None, False, False),
        (".r:*", None, True, False),
        (".r:*,.rlistings", None, True, True),
        (".r:example.org", None, False, False),
    ],
)
def test_who_may_read(read: str, user: User | None, reads: bool, lists: bool) -> None:
    """The same people as in Swift; nobody has the owner's rights by an ACL."""
    bucket = Resource(ContainerSettings("AUTH_main", b"bucket", read_acl=read))
    allowed = {action for action in Action if may(Who(user), action, bucket).allowed}
    assert allowed == (READS if reads else set()) | (LISTS if lists else set())


def test_an_acl_is_shown_as_grants() -> None:
    """Users by their ids, projects by name, everybody by AWS's groups."""
    acl = {READ_ACL: ".r:*,.r:-evil.org,.rlistings,science:ada,art:*", WRITE_ACL: "*:*,science"}
    shown = {(grant.grantee, grant.permission) for grant in grants(acl)}
    assert shown == {
        (f"{GROUPS}AllUsers", "READ"),
        (ADA.id, "READ"),
        ("art", "READ"),
        (f"{GROUPS}AuthenticatedUsers", "WRITE"),
        ("science", "WRITE"),
    }
    assert grants(acl | {PUBLIC_ACCESS_BLOCK: "0100"}) == [
        grant for grant in grants(acl) if not grant.grantee.startswith(GROUPS)
    ]


async def test_another_project_reads_and_writes_where_it_is_let_in(world: S3World) -> None:
    """Objects as the ACL says; the bucket itself stays its owner's."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/key", b"data")
    assert (await other("GET", "/bucket/key")).status == 403
    await share(world, read="other:tester")
    assert (await other("GET", "/bucket/key")).body == b"data"
    listed = await other("GET", "/bucket")
    assert (listed.texts("Contents/Key"), listed.texts("Contents/Owner/DisplayName")) == (["key"], ["T. main"])
    assert (await other("PUT", "/bucket/mine", b"x")).code == "AccessDenied"
    copied = await other("PUT", "/bucket/copy", headers={"x-amz-copy-source": "bucket/key"})
    assert copied.code == "AccessDenied"
    await share(world, write="other:*")
    assert (await other("GET", "/bucket/key")).code == "AccessDenied"
    for data in (b"x" * 300_000, b"x"):
        assert (await other("PUT", "/bucket/mine", data)).status == 200
        assert (await main("GET", "/bucket/mine")).body == data
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
    assert (await other("PUT", "/bucket/mine", tags, query="tagging")).status == 200
    keys = b"<Delete><Object><Key>key</Key></Object></Delete>"
    md5 = base64.b64encode(hashlib.md5(keys).digest()).decode()
    assert (await other("POST", "/bucket", keys, {"content-md5": md5}, "delete")).texts("Deleted/Key") == ["key"]
    assert (await main("GET", "/bucket")).texts("Contents/Key") == ["mine"]
    for method, query in (("DELETE", ""), ("GET", "acl"), ("PUT", "acl"), ("PUT", "tagging"), ("PUT", "versioning")):
        assert (await other(method, "/bucket", query=query)).code == "AccessDenied"


async def test_everybody_reads_what_is_public(world: S3World) -> None:
    """Without a signature: GET and HEAD of objects, a listing if .rlistings says so, and nothing else."""
    main = world.main
    await main("PUT", "/bucket/key", b"data")
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"
    await share(world, read=".r:*")
    assert (await main("GET", "/bucket/key", query="v=3&7af3c&rdmvgc", sign=False)).body == b"data"
    assert (await main("HEAD", "/bucket/key", sign=False)).status == 200
    assert (await main("GET", "/bucket/gone", sign=False)).code == "NoSuchKey"
    assert (await main("GET", "/bucket", sign=False)).code == "AccessDenied"
    assert (
        await main("GET", "/bucket/key", query="response-content-type=text/html", sign=False)
    ).code == "InvalidRequest"
    assert (await main("GET", "/bucket/key", query="annotation", sign=False)).code == "AccessDenied"
    for method in ("PUT", "DELETE"):
        assert (await main(method, "/bucket/key", sign=False)).code == "AccessDenied"
    assert (await main("GET", "/", sign=False)).code == "AccessDenied"
    await share(world, read=".r:*,.rlistings")
    assert (await main("GET", "/bucket", sign=False)).texts("Contents/Key") == ["key"]


async def test_no_account_belongs_to_whoever_does_not_sign(world: S3World) -> None:
    """Not the one without a project's name either, which an administrator can make through Swift."""
    await world.store.create_container("AUTH_", b"secret", {})
    await world.store.ensure_account("AUTH_")
    for path in ("/secret", "/secret/key"):
        assert (await world.main("GET", path, sign=False)).code == "NoSuchBucket"


async def test_a_manifest_opens_no_other_container(world: S3World) -> None:
    """A large object in a shared container is read by whoever may read its segments' containers, however deep they lie."""
    main, other, store = world.main, world.other, world.store
    account = main.user.account
    await main("PUT", "/private")
    await main("PUT", "/private/a", b"secret")
    etag = hashlib.md5(b"secret").hexdigest()
    inner = Manifest((Segment(account, b"private", b"a", 6, etag),), owned=False)
    outer = Manifest((Segment(account, b"bucket", b"inner", 6, "x-1"),), owned=False)
    await store.put_manifest(account, b"bucket", b"inner", inner, "x-1", 6, PutObjectRequest())
    await store.put_manifest(account, b"bucket", b"outer", outer, "y-1", 6, PutObjectRequest())
    await share(world, read=".r:*,other")
    for key in ("inner", "outer"):
        assert (await main("GET", f"/bucket/{key}")).body == b"secret"
        assert (await other("GET", f"/bucket/{key}")).code == "AccessDenied"
        assert (await other("HEAD", f"/bucket/{key}")).status == 403
        assert (await main("GET", f"/bucket/{key}", sign=False)).code == "AccessDenied"
        await other("PUT", "/mine")
        assert (await other("PUT", "/mine/a", headers={"x-amz-copy-source": f"bucket/{key}"})).code == "AccessDenied"
    await store.update_container(account, b"private", {READ_ACL: "other"})
    assert (await other("GET", "/bucket/outer")).body == b"secret"


async def test_the_acl_is_reported_and_can_be_made_private(world: S3World) -> None:
    """GetBucketAcl tells the truth, what it says can be put back, and `private` takes the grants away."""
    main = world.main
    await main("PUT", "/bucket/key", b"data")
    await share(world, read=".r:*", write="other")
    shown = await main("GET", "/bucket", query="acl")
    assert shown.texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL", "READ", "WRITE"]
    assert shown.texts("AccessControlList/Grant/Grantee/URI") == [f"{GROUPS}AllUsers"]
    of_object = await main("GET", "/bucket/key", query="acl")
    assert of_object.texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL", "READ"]
    assert (await main("PUT", "/bucket", shown.body, query="acl")).status == 200
    assert (await main("GET", "/bucket", query="acl")).body == shown.body
    assert (await main("PUT", "/bucket", headers={"x-amz-acl": "private"}, query="acl")).status == 200
    assert (await main("GET", "/bucket", query="acl")).texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL"]
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"


@pytest.mark.parametrize("path", ["/bucket", "/bucket/key"])
async def test_public_read_grants_more_than_a_referrer_rule(world: S3World, path: str) -> None:
    """A list that is sent back as it was read grants nothing new and removes nothing; `public-read` always grants."""
    main = world.main
    await main("PUT", "/bucket/key", b"data")
    await share(world, read=".r:example.org")

    async def send_back() -> None:
        shown = await main("GET", path, query="acl")
        assert (await main("PUT", path, shown.body, query="acl")).status == 200

    await send_back()
    assert (await main("GET", path, sign=False)).status == 403
    assert (await main("PUT", path, headers={"x-amz-acl": "public-read"}, query="acl")).status == 200
    assert (await main("GET", path, sign=False)).status == 200
    await send_back()
    assert (await main("GET", path, sign=False)).status == 200


async def test_blocked_public_access_is_no_access(world: S3World) -> None:
    """The block overrides a public ACL, and takes nothing from those whom the ACL names."""
    main, other = world.main, world.other
    await main("PUT", "/bucket/key", b"data")
    await share(world, read=".r:*,other:tester")
    assert (await main("GET", "/bucket/key", sign=False)).status == 200
    assert (await main("PUT", "/bucket", BLOCK, query="publicAccessBlock")).status == 200
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"
    assert (await other("GET", "/bucket/key")).status == 200
    assert (await main("DELETE", "/bucket", query="publicAccessBlock")).status == 204
    assert (await main("GET", "/bucket/key", sign=False)).status == 200
    await main("PUT", "/bucket", BLOCK, query="publicAccessBlock")
    assert (await main("PUT", "/bucket", headers={"x-amz-acl": "private"}, query="acl")).status == 200
    await main("DELETE", "/bucket", query="publicAccessBlock")
    assert (await main("GET", "/bucket/key", sign=False)).code == "AccessDenied"
