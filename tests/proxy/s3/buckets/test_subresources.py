"""Sub-resources: what is empty, absent, refused; ACLs and tags; on a real store."""

from __future__ import annotations

import pytest

from proxy.s3.errors import CODES
from proxy.s3.request.routing import OPERATIONS
from tests.proxy.s3.client import S3World


async def test_every_operation_has_an_answer(world: S3World) -> None:
    """Whatever the router can say, the app can do or refuse."""
    assert set(world.app._operations) | {"PostObject"} == OPERATIONS


async def test_an_untouched_bucket_looks_as_at_aws(world: S3World) -> None:
    """Neutral documents, and the error that says that nobody has set it."""
    main = world.main
    for name, root in (
        ("versioning", "VersioningConfiguration"),
        ("logging", "BucketLoggingStatus"),
        ("notification", "NotificationConfiguration"),
        ("accelerate", "AccelerateConfiguration"),
        ("requestPayment", "RequestPaymentConfiguration"),
        ("metrics", "ListMetricsConfigurationsResult"),
    ):
        answer = await main("GET", "/bucket", query=name)
        assert answer.status == 200
        assert answer.xml.tag.endswith("}" + root)
    for name, code in (
        ("policy", "NoSuchBucketPolicy"),
        ("policyStatus", "NoSuchBucketPolicy"),
        ("lifecycle", "NoSuchLifecycleConfiguration"),
        ("cors", "NoSuchCORSConfiguration"),
        ("website", "NoSuchWebsiteConfiguration"),
        ("tagging", "NoSuchTagSet"),
        ("encryption", "ServerSideEncryptionConfigurationNotFoundError"),
        ("replication", "ReplicationConfigurationNotFoundError"),
        ("object-lock", "ObjectLockConfigurationNotFoundError"),
        ("ownershipControls", "OwnershipControlsNotFoundError"),
        ("publicAccessBlock", "NoSuchPublicAccessBlockConfiguration"),
        ("metrics&id=x", "NoSuchConfiguration"),
    ):
        answer = await main("GET", "/bucket", query=name)
        assert (answer.status, answer.code) == (404, code)
        assert CODES[code][0] == 404
    assert (await main("GET", "/nobody", query="versioning")).code == "NoSuchBucket"


async def test_what_cannot_be_set_is_refused(world: S3World) -> None:
    """NotImplemented, and the bucket is what it was."""
    main = world.main
    for name in ("analytics&id=x", "metrics"):
        refused = await main("PUT", "/bucket", b"<X/>", query=name)
        assert (refused.status, refused.code) == (501, "NotImplemented"), name
    for name in ("policy", "lifecycle", "encryption"):
        assert (await main("DELETE", "/bucket", query=name)).status == 204
    assert (await main("HEAD", "/bucket")).status == 200
    assert (await main("POST", "/bucket/key", query="restore")).code == "NotImplemented"


FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
OWNERSHIP = "<OwnershipControls><Rule><ObjectOwnership>{}</ObjectOwnership></Rule></OwnershipControls>"
PRESENT_STATE = [
    (
        "publicAccessBlock",
        "<PublicAccessBlockConfiguration>"
        + "".join(f"<{flag}>true</{flag}>" for flag in FLAGS)
        + "</PublicAccessBlockConfiguration>",
    ),
    ("ownershipControls", OWNERSHIP.format("BucketOwnerEnforced")),
    ("ownershipControls", OWNERSHIP.format("ObjectWriter")),
    ("notification", "<NotificationConfiguration></NotificationConfiguration>"),
    ("logging", "<BucketLoggingStatus></BucketLoggingStatus>"),
    ("versioning", "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"),
    ("accelerate", "<AccelerateConfiguration><Status>Suspended</Status></AccelerateConfiguration>"),
    ("requestPayment", "<RequestPaymentConfiguration><Payer>BucketOwner</Payer></RequestPaymentConfiguration>"),
]


@pytest.mark.parametrize(("name", "document"), PRESENT_STATE, ids=[name for name, _ in PRESENT_STATE])
async def test_what_asks_for_the_present_state_is_kept(world: S3World, name: str, document: str) -> None:
    """Accepted, shown as it was set, and gone once it is deleted."""
    main = world.main
    before = await main("GET", "/bucket", query=name)
    assert (await main("PUT", "/bucket", document.encode(), query=name)).status == 200
    shown = (await main("GET", "/bucket", query=name)).body.decode()
    assert shown.partition("\n")[2].replace(' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"', "") == document
    if before.status == 404:
        assert (await main("DELETE", "/bucket", query=name)).status == 204
        assert (await main("GET", "/bucket", query=name)).code == before.code


@pytest.mark.parametrize(
    ("name", "document"),
    [
        ("notification", "<NotificationConfiguration><EventBridgeConfiguration/></NotificationConfiguration>"),
        (
            "versioning",
            "<VersioningConfiguration><Status>Suspended</Status><MfaDelete>Enabled</MfaDelete></VersioningConfiguration>",
        ),
        ("requestPayment", "<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>"),
    ],
)  # fmt: skip
async def test_what_asks_for_more_is_refused(world: S3World, name: str, document: str) -> None:
    """NotImplemented, and the bucket says the same as before."""
    main = world.main
    before = (await main("GET", "/bucket", query=name)).body.partition(b"<RequestId>")[0]
    refused = await main("PUT", "/bucket", document.encode(), query=name)
    assert (refused.status, refused.code) == (501, "NotImplemented")
    assert (await main("GET", "/bucket", query=name)).body.partition(b"<RequestId>")[0] == before


async def test_the_owner_has_full_control(world: S3World) -> None:
    """It is shown, may be set in any spelling, and can be given back to oneself."""
    main = world.main
    await main("PUT", "/bucket/key", b"data")
    grant = (
        '<AccessControlPolicy xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"><AccessControlList><Grant>'
        '<Grantee xsi:type="CanonicalUser"><ID>{}</ID></Grantee><Permission>{}</Permission></Grant></AccessControlList>'
        "</AccessControlPolicy>"
    )
    own = grant.format(main.user.id, "FULL_CONTROL")
    for path in ("/bucket", "/bucket/key"):
        shown = await main("GET", path, query="acl")
        assert shown.text("Owner/ID") == main.user.id
        assert shown.texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL"]
        assert shown.texts("AccessControlList/Grant/Grantee/DisplayName") == ["T. main"]
        assert (await main("PUT", path, headers={"x-amz-acl": "private"}, query="acl")).status == 200
        assert (await main("PUT", path, shown.body, query="acl")).status == 200
        assert (await main("PUT", path, own.encode(), query="acl")).status == 200
        for body, headers, code in (
            (b"<AccessControlPolicy/>", {}, "MalformedACLError"),
            (b"<Nonsense/>", {}, "MalformedXML"),
        ):
            assert (await main("PUT", path, body, headers, query="acl")).code == code
        nothing = b"<AccessControlPolicy><AccessControlList/></AccessControlPolicy>"
        assert (await main("PUT", path, nothing, query="acl")).status == 200
        assert (await main("GET", path, query="acl")).texts("AccessControlList/Grant/Permission") == []
        assert (await main("PUT", path, shown.body, query="acl")).status == 200
    assert (await main("GET", "/bucket/missing", query="acl")).code == "NoSuchKey"


async def test_tags_of_objects(world: S3World) -> None:
    """Set with the object or after it, shown, counted, replaced, removed; the object itself stays as it is."""
    main = world.main
    await main("PUT", "/bucket/key", b"data", {"x-amz-tagging": "a=1&b=%C3%A4", "x-amz-meta-m": "x"})
    shown = await main("GET", "/bucket/key", query="tagging")
    assert shown.texts("TagSet/Tag/Key") == ["a", "b"]
    assert shown.texts("TagSet/Tag/Value") == ["1", "ä"]
    tags = b"<Tagging><TagSet><Tag><Key>c</Key><Value></Value></Tag></TagSet></Tagging>"
    assert (await main("PUT", "/bucket/key", tags, query="tagging")).status == 200
    got = await main("GET", "/bucket/key")
    assert (got.body, got.headers["x-amz-tagging-count"], got.headers["x-amz-meta-m"]) == (b"data", "1", "x")
    assert (await main("DELETE", "/bucket/key", query="tagging")).status == 204
    assert (await main("GET", "/bucket/key", query="tagging")).texts("TagSet/Tag/Key") == []
    assert "x-amz-tagging-count" not in (await main("GET", "/bucket/key")).headers
    many = b"".join(b"<Tag><Key>%d</Key><Value/></Tag>" % i for i in range(11))
    refused = await main("PUT", "/bucket/key", b"<Tagging><TagSet>" + many + b"</TagSet></Tagging>", query="tagging")
    assert (refused.status, refused.code) == (400, "InvalidTag")
    assert (await main("PUT", "/bucket/key", b"<Tagging/>", query="tagging")).code == "MalformedXML"


async def test_tags_of_buckets(world: S3World) -> None:
    """Set, shown, removed."""
    main = world.main
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
    assert (await main("PUT", "/bucket", tags, query="tagging")).status == 204
    assert (await main("GET", "/bucket", query="tagging")).texts("TagSet/Tag/Value") == ["1"]
    assert (await main("DELETE", "/bucket", query="tagging")).status == 204
    assert (await main("GET", "/bucket", query="tagging")).code == "NoSuchTagSet"


@pytest.mark.parametrize(
    ("count", "character", "status"), [(50, "x", 204), (50, "é", 204), (51, "x", 400), (50, "漢", 400)]
)
async def test_a_bucket_has_up_to_fifty_tags(world: S3World, count: int, character: str, status: int) -> None:
    """Of full length too, as far as they fit; the error says what the limit is."""
    main = world.main
    pairs = [(f"{character * 125}{i:03}", f"a b&c=%{character * 249}") for i in range(count)]
    rows = "".join(f"<Tag><Key>{key}</Key><Value>{value.replace('&', '&amp;')}</Value></Tag>" for key, value in pairs)
    answer = await main("PUT", "/bucket", f"<Tagging><TagSet>{rows}</TagSet></Tagging>".encode(), query="tagging")
    assert answer.status == status
    shown = await main("GET", "/bucket", query="tagging")
    if status == 204:
        assert list(zip(shown.texts("TagSet/Tag/Key"), shown.texts("TagSet/Tag/Value"), strict=True)) == pairs
    else:
        assert (answer.status, shown.code) == (400, "NoSuchTagSet")


async def test_a_bucket_is_created_with_tags(world: S3World) -> None:
    """CreateBucket keeps them; where the bucket is there with others, it says so; what else the document asks is refused."""
    main = world.main

    def body(content: str) -> bytes:
        return f"<CreateBucketConfiguration>{content}</CreateBucketConfiguration>".encode()

    tags = "<Tags><Tag><Key>a</Key><Value>{}</Value></Tag></Tags>"
    assert (await main("PUT", "/tagged", body(tags.format(1)))).status == 200
    assert (await main("GET", "/tagged", query="tagging")).texts("TagSet/Tag/Value") == ["1"]
    assert (await main("PUT", "/tagged", body(tags.format(1)))).status == 200
    assert (await main("PUT", "/tagged", body(tags.format(2)))).code == "BucketAlreadyOwnedByYou"
    assert (await main("PUT", "/directory", body("<Bucket><Type>Directory</Type></Bucket>"))).code == "NotImplemented"
    assert (await main("HEAD", "/directory")).status == 404


async def test_documents_have_bounds(world: S3World) -> None:
    """A body longer than a document may be is refused, and so are bombs."""
    main = world.main
    bomb = b'<!DOCTYPE t [<!ENTITY a "x">]><Tagging><TagSet>&a;</TagSet></Tagging>'
    assert (await main("PUT", "/bucket", bomb, query="tagging")).code == "MalformedXML"
    assert (
        await main("PUT", "/bucket", b"<Tagging>" + b" " * 1024**2, query="tagging")
    ).code == "MaxMessageLengthExceeded"


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_methods_that_a_subresource_has_not(world: S3World, method: str) -> None:
    """405, and nothing happened."""
    missing = {"GET": "delete", "PUT": "location", "DELETE": "versions"}[method]
    answer = await world.main(method, "/bucket", query=missing)
    assert (answer.status, answer.code) == (405, "MethodNotAllowed")


@pytest.mark.parametrize(
    "header",
    [
        {"x-amz-acl": "public-read"},
        {"x-amz-bucket-object-lock-enabled": "true"},
        {"x-amz-object-ownership": "BucketOwnerEnforced"},
    ],
)
async def test_creating_again_does_not_pretend_to_change_a_bucket(world: S3World, header: dict[str, str]) -> None:
    """CreateBucket succeeds on one's own bucket only if that has what the request asks for."""
    assert (await world.main("PUT", "/bucket", headers=header)).code == "BucketAlreadyOwnedByYou"
    assert [(await world.main("PUT", "/new", headers=sent)).status for sent in (header, header, {})] == [200] * 3


async def test_others_cannot_keep_objects_from_an_enforced_owner(world: S3World) -> None:
    """With BucketOwnerEnforced the ACL `private` is accepted from the owner alone."""
    await world.main("PUT", "/owned", headers={"x-amz-object-ownership": "BucketOwnerEnforced"})
    await world.store.update_container("AUTH_main", b"owned", {"sys:write-acl": "other"})
    assert (await world.main("PUT", "/owned/a", headers={"x-amz-acl": "private"})).status == 200
    assert (
        await world.other("PUT", "/owned/a", headers={"x-amz-acl": "private"})
    ).code == "AccessControlListNotSupported"
