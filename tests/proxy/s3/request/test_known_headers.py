"""Which x-amz-… headers are accepted."""

from __future__ import annotations

import botocore.session
import pytest

from proxy.s3.errors import S3Error
from proxy.s3.request.known_headers import check_known
from tests.proxy.s3.client import S3World

ACCEPTED = {
    *("grant-full-control", "grant-read", "grant-read-acp", "grant-write", "grant-write-acp"),
    *("bucket-object-lock-enabled", "object-lock-legal-hold", "object-lock-mode", "object-lock-retain-until-date"),
    *("acl", "bypass-governance-retention", "confirm-remove-self-bucket-access", "copy-source", "copy-source-if-match"),
    *(
        "copy-source-if-modified-since",
        "copy-source-if-none-match",
        "copy-source-if-unmodified-since",
        "copy-source-range",
    ),
    *("expected-bucket-owner", "max-parts", "metadata-directive", "mfa", "mp-object-size", "object-attributes"),
    *(
        "object-ownership",
        "optional-object-attributes",
        "part-number-marker",
        "request-payer",
        "sdk-checksum-algorithm",
    ),
    *("skip-destination-validation", "source-expected-bucket-owner", "storage-class", "tagging", "tagging-directive"),
    *("if-match-last-modified-time", "if-match-size", "website-redirect-location"),
    *(f"server-side-encryption{end}" for end in ("", "-aws-kms-key-id", "-bucket-key-enabled", "-context")),
    *(
        f"{side}server-side-encryption-customer-{end}"
        for side in ("", "copy-source-")
        for end in ("algorithm", "key", "key-md5")
    ),
}


def headers_in_the_model() -> set[str]:
    """Every x-amz-… header that S3 defines for a request, but for metadata and checksums."""
    model = botocore.session.get_session().get_service_model("s3")
    shapes = [model.operation_model(name).input_shape for name in model.operation_names]
    members = [member for shape in shapes if shape is not None for member in shape.members.values()]
    found = {m.serialization["name"].lower() for m in members if m.serialization.get("location") == "header"}
    return {name for name in found if name.startswith("x-amz-") and not name.startswith("x-amz-checksum-")}


def test_each_header_of_the_model_is_honoured_or_refused_by_name() -> None:
    """What a new version of the model adds is refused until somebody decides about it."""
    for name in headers_in_the_model():
        if name.removeprefix("x-amz-") in ACCEPTED:
            check_known({name.encode(): b"x"})
            continue
        with pytest.raises(S3Error) as refused:
            check_known({b"host": b"h", name.encode(): b"x"})
        assert refused.value.code == "NotImplemented"
        assert name in refused.value.message


def test_headers_about_the_client_are_ignored() -> None:
    """SDKs, proxies and user metadata are free to add theirs."""
    for name in ("user-agent", "api-version", "cf-id", "security-token", "te", "meta-anything", "checksum-crc32c"):
        check_known({b"x-amz-" + name.encode(): b"x", b"x-forwarded-for": b"::1", b"x-amzn-trace-id": b"x"})


def test_a_header_may_ask_for_what_is_so() -> None:
    """All buckets are in the global namespace."""
    check_known({b"x-amz-bucket-namespace": b"global"})
    with pytest.raises(S3Error, match="NotImplemented"):
        check_known({b"x-amz-bucket-namespace": b"account-regional"})


async def test_nothing_is_stored_where_a_header_is_not_understood(world: S3World) -> None:
    """A hold or condition that nobody keeps is no 200, whatever the operation."""
    main = world.main
    await main("PUT", "/bucket/key", b"old")
    for header in ("x-amz-object-lock-event-hold", "x-amz-something-new"):
        refused = await main("PUT", "/bucket/key", b"new", {header: "ON"})
        assert (refused.status, refused.code) == (501, "NotImplemented")
        assert header in (refused.xml.findtext("Message") or "")
    assert (
        await main("DELETE", "/bucket/key", headers={"x-amz-if-match-initiated-time": "9"})
    ).code == "NotImplemented"
    upload_id = (await main("POST", "/bucket/key", query="uploads")).text("UploadId")
    key = {"x-amz-something-new": "1"}
    part = await main("PUT", "/bucket/key", b"new", key, f"partNumber=1&uploadId={upload_id}")
    assert part.code == "NotImplemented"
    assert (await main("GET", "/bucket/key", headers=key)).code == "NotImplemented"
    assert (await main("GET", "/bucket/key")).body == b"old"


async def test_the_source_of_a_copy_has_the_expected_owner(world: S3World) -> None:
    """403 for another owner, at either end."""
    main = world.main
    await main("PUT", "/bucket/key", b"data")
    copy = {"x-amz-copy-source": "bucket/key"}
    for header in ("x-amz-source-expected-bucket-owner", "x-amz-expected-bucket-owner"):
        refused = await main("PUT", "/bucket/copy", headers={**copy, header: "111122223333"})
        assert (refused.status, refused.code) == (403, "AccessDenied")
        assert (await main("HEAD", "/bucket/copy")).status == 404
        for owner in (main.user.id, "main", "AUTH_main"):
            assert (await main("PUT", "/bucket/there", headers={**copy, header: owner})).status == 200


@pytest.mark.parametrize("query", ["", "acl", "tagging", "attributes", "retention", "legal-hold"])
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_no_operation_overlooks_a_version(world: S3World, method: str, query: str) -> None:
    """An unknown versionId is an error, never a request about the current object."""
    main = world.main
    await main("PUT", "/bucket/key", b"data", {"x-amz-tagging": "a=1"})
    body = b"<Tagging><TagSet/></Tagging>" if query == "tagging" else b""
    headers = {"x-amz-object-attributes": "ETag"} if query == "attributes" else {"x-amz-acl": "private"}
    answer = await main(method, "/bucket/key", body, headers, f"{query}&versionId=unknown".lstrip("&"))
    assert answer.code in ("NoSuchVersion", "MethodNotAllowed", "NotImplemented")
    got = await main("GET", "/bucket/key")
    assert (got.body, got.headers["x-amz-tagging-count"]) == (b"data", "1")
    if method == "GET":
        assert answer.code == "NoSuchVersion"
