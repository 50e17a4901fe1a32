"""Every operation in the S3 service model of the installed botocore, sent as botocore sends it.

Invariant tested: an operation works, or is refused as not implemented and changes nothing. None is taken for another.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import botocore.session
import pytest
from botocore.awsrequest import AWSPreparedRequest
from botocore.client import BaseClient
from botocore.config import Config
from botocore.model import OperationModel, Shape

from proxy.http.message import Request
from proxy.store.streams import BytesBody
from tests.proxy.s3.client import Answer, S3Client, S3World

MODEL = botocore.session.get_session().get_service_model("s3")
WORKS = {
    *("AbortMultipartUpload", "CompleteMultipartUpload", "CopyObject", "CreateBucket", "CreateMultipartUpload"),
    *("DeleteBucket", "DeleteBucketTagging", "DeleteObject", "DeleteObjectTagging", "DeleteObjects", "GetBucketAcl"),
    "GetBucketLocation",
    *("GetObject", "GetObjectAcl", "GetObjectAttributes", "GetObjectTagging", "HeadBucket", "HeadObject"),
    *("ListBuckets", "ListMultipartUploads", "ListObjectVersions", "ListObjects", "ListObjectsV2", "ListParts"),
    *("PutBucketLifecycle", "PutBucketLifecycleConfiguration"),
    *("PutBucketAcl", "PutBucketTagging", "PutObject", "PutObjectAcl", "PutObjectTagging", "UploadPart", "UploadPartCopy"),
    *("DeleteBucketCors", "PutBucketCors"),
    *("DeleteBucketEncryption", "PutBucketEncryption"),
    *("PutBucketPolicy", "PutBucketReplication", "PutBucketVersioning"),
    *("PutObjectLegalHold", "PutObjectLockConfiguration", "PutObjectRetention"),
    # As a bucket is: read, and set to what it is.
    *("GetBucketAccelerateConfiguration", "GetBucketLogging", "GetBucketNotification", "GetBucketNotificationConfiguration"),
    *("GetBucketRequestPayment", "GetBucketVersioning", "DeleteBucketOwnershipControls", "DeletePublicAccessBlock"),
    "PutBucketOwnershipControls",
    *("PutBucketLogging", "PutBucketNotification", "PutBucketNotificationConfiguration", "PutPublicAccessBlock"),
    *("ListBucketAnalyticsConfigurations", "ListBucketIntelligentTieringConfigurations"),
    *("PutBucketInventoryConfiguration", "PutBucketWebsite"),
    *("ListBucketInventoryConfigurations", "ListBucketMetricsConfigurations"),
    # Nothing is there to delete.
    *("DeleteBucketAnalyticsConfiguration", "DeleteBucketLifecycle"),
    *("DeleteBucketIntelligentTieringConfiguration", "DeleteBucketInventoryConfiguration", "DeleteBucketPolicy"),
    *("DeleteBucketMetricsConfiguration", "DeleteBucketReplication", "DeleteBucketWebsite"),
}  # fmt: skip
ABSENT = {
    "GetBucketAnalyticsConfiguration": "NoSuchConfiguration",
    "GetBucketCors": "NoSuchCORSConfiguration",
    "GetBucketEncryption": "ServerSideEncryptionConfigurationNotFoundError",
    "GetBucketIntelligentTieringConfiguration": "NoSuchConfiguration",
    "GetBucketInventoryConfiguration": "NoSuchConfiguration",
    "GetBucketLifecycle": "NoSuchLifecycleConfiguration",
    "GetBucketLifecycleConfiguration": "NoSuchLifecycleConfiguration",
    "GetBucketMetricsConfiguration": "NoSuchConfiguration",
    "GetBucketOwnershipControls": "OwnershipControlsNotFoundError",
    "GetBucketPolicy": "NoSuchBucketPolicy",
    "GetBucketPolicyStatus": "NoSuchBucketPolicy",
    "GetBucketReplication": "ReplicationConfigurationNotFoundError",
    "GetBucketTagging": "NoSuchTagSet",
    "GetBucketWebsite": "NoSuchWebsiteConfiguration",
    "GetObjectLegalHold": "InvalidRequest",
    "GetObjectLockConfiguration": "ObjectLockConfigurationNotFoundError",
    "GetObjectRetention": "InvalidRequest",
    "GetObjectTorrent": "NoSuchKey",
    "GetPublicAccessBlock": "NoSuchPublicAccessBlockConfiguration",
}
"""What AWS answers, too, where nobody has set it."""
BUCKET, KEY = "model-bucket", "key"
POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::{BUCKET}/*",
        },
    }
)
RULES = {"LifecycleConfiguration": {"Rules": [{"Prefix": "a", "Status": "Enabled", "Expiration": {"Days": 1}}]}}
GIVEN: dict[str, dict[str, Any]] = {
    "PutObjectLegalHold": {"LegalHold": {"Status": "OFF"}},
    "PutObjectLockConfiguration": {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}},
    "PutObjectRetention": {"Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": "2999-12-31T00:00:00Z"}},
    "CopyObject": {"CopySource": f"{BUCKET}/other"},
    "GetObjectAttributes": {"ObjectAttributes": ["ETag"]},
    "ListDirectoryBuckets": {"MaxDirectoryBuckets": 5},  # without it the request is ListBuckets, byte for byte
    "PutBucketAcl": {"ACL": "private"},
    "PutBucketCors": {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
    "PutBucketEncryption": {"ServerSideEncryptionConfiguration": {"Rules": [{"BucketKeyEnabled": False}]}},
    "PutBucketWebsite": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "PutBucketInventoryConfiguration": {
        "InventoryConfiguration": {
            "Id": "text",
            "IsEnabled": True,
            "IncludedObjectVersions": "All",
            "Schedule": {"Frequency": "Daily"},
            "Destination": {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{BUCKET}", "Format": "CSV"}},
        }
    },
    "PutBucketPolicy": {"Policy": POLICY},
    "PutBucketLifecycle": RULES,
    "PutBucketLifecycleConfiguration": RULES,
    "PutObjectAcl": {"ACL": "private"},
    "PutPublicAccessBlock": {
        "PublicAccessBlockConfiguration": dict.fromkeys(
            ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"), True
        )
    },
    "UploadPartCopy": {"CopySource": f"{BUCKET}/other"},
    # Every optional part of the configuration, since an empty one is what a bucket has.
    "PutBucketAccelerateConfiguration": {"AccelerateConfiguration": {"Status": "Enabled"}},
    "PutBucketRequestPayment": {"RequestPaymentConfiguration": {"Payer": "Requester"}},
    "PutBucketVersioning": {"VersioningConfiguration": {"Status": "Enabled"}},
    "PutBucketOwnershipControls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
}


def sample(shape: Shape) -> Any:
    """A value of a shape, with what is required and no more."""
    if shape.type_name == "structure":
        names = shape.required_members or (list(shape.members)[:1] if shape.is_tagged_union else [])
        return {name: sample(shape.members[name]) for name in names}
    if shape.type_name == "list":
        return [sample(shape.member)]
    if shape.type_name == "map":
        return {"a": "b"}
    if shape.type_name == "string":
        return shape.enum[0] if shape.enum else "text".ljust(shape.metadata.get("min", 0), "x")
    return {"boolean": True, "integer": 1, "long": 1, "timestamp": "2030-01-01T00:00:00Z", "blob": b"<x/>"}[
        shape.type_name
    ]


def arguments(operation: OperationModel, upload_id: str) -> dict[str, Any]:
    """What to call an operation with."""
    known = {"Bucket": BUCKET, "Key": KEY, "UploadId": upload_id, "PartNumber": 1}
    wanted = operation.input_shape.required_members if operation.input_shape else []
    given = {name: known.get(name) or sample(operation.input_shape.members[name]) for name in wanted}
    return given | GIVEN.get(operation.name, {})


class Sent(Exception):
    """A request as botocore would send it."""


def botocore_client(client: S3Client) -> BaseClient:
    """A client of botocore's that signs as this user, and raises `Sent` instead of sending."""
    made: BaseClient = botocore.session.get_session().create_client(
        "s3",
        "us-east-1",
        endpoint_url="http://localhost",
        aws_access_key_id=client.credentials.access_key,
        aws_secret_access_key=client.credentials.secret_key,
        config=Config(s3={"addressing_style": "path"}, inject_host_prefix=False, retries={"total_max_attempts": 1}),
    )

    def keep(request: AWSPreparedRequest, **_: object) -> None:
        raise Sent(request)

    made.meta.events.register("before-send.s3", keep)
    return made


def serialized(made: BaseClient, operation: OperationModel, upload_id: str) -> AWSPreparedRequest:
    """The request of an operation, signed."""
    with pytest.raises(Sent) as sent:
        made._make_api_call(operation.name, arguments(operation, upload_id))
    request: AWSPreparedRequest = sent.value.args[0]
    return request


async def send(client: S3Client, request: AWSPreparedRequest) -> Answer:
    """Hand a request of botocore's to the app."""
    headers = {
        name.lower().encode(): value if isinstance(value, bytes) else str(value).encode()
        for name, value in request.headers.items()
    }
    body = request.body or b""
    data = body if isinstance(body, (bytes, bytearray)) else body.read()
    target = request.url.removeprefix("http://localhost")
    headers |= {b"host": b"localhost", b"content-length": b"%d" % len(data)}
    return await client.send(Request(request.method, target.encode(), headers, BytesBody(bytes(data)), "test", "tx"))


async def state(client: S3Client) -> list[tuple[int, bytes]]:
    """All that an operation could have changed."""
    answers = [await client("GET", "/")]
    answers += [
        await client("GET", f"/{BUCKET}", query=query) for query in ("", "tagging", "acl", "uploads", "versioning")
    ]
    answers += [await client("GET", f"/{BUCKET}/{KEY}", query=query) for query in ("", "tagging", "acl")]
    return [(answer.status, answer.body.partition(b"<RequestId>")[0]) for answer in answers]


def batches() -> Iterator[Any]:
    """The operations by method."""
    for method in ("GET", "HEAD", "PUT", "POST", "DELETE"):
        names = [name for name in MODEL.operation_names if MODEL.operation_model(name).http["method"] == method]
        yield pytest.param(names, id=method)


@pytest.mark.slow
@pytest.mark.parametrize("names", list(batches()))
async def test_every_operation_works_or_is_refused_without_effect(world: S3World, names: list[str]) -> None:
    """What this store does not implement is NotImplemented, and bucket and object stay as they are."""
    client = world.main
    made = botocore_client(client)
    wrong = []
    for name in names:
        await client("PUT", f"/{BUCKET}")
        for key in (KEY, "other"):
            await client("PUT", f"/{BUCKET}/{key}", b"data", {"x-amz-tagging": "a=1"})
        upload = await client("POST", f"/{BUCKET}/{KEY}", query="uploads")
        upload_id = upload.text("UploadId") or ""
        before = await state(client)
        request = serialized(made, MODEL.operation_model(name), upload_id)
        answer = await send(client, request)
        if name in WORKS:
            # An upload without parts can't be completed, a bucket with objects can't be deleted, and only the next
            # operation turns locks on.
            refused = {"CompleteMultipartUpload": 400, "DeleteBucket": 409, "PutObjectLegalHold": 400}
            refused["PutBucketReplication"] = 400  # it needs versioning and a remote (tests/proxy/sites)
            expected = refused.get(name, 200)
            if answer.status not in (expected, 204):
                wrong.append(f"{name}: {answer}")
        else:
            expected_code = ABSENT.get(name, "NotImplemented")
            if answer.status < 400 or answer.code != expected_code:
                wrong.append(f"{name}: {answer}, not {expected_code}")
            if await state(client) != before:
                wrong.append(f"{name}: refused, but something has changed")
    assert not wrong, "\n".join(wrong)


def test_the_installed_model_has_the_operations_that_were_overlooked_once() -> None:
    """An old botocore would make the walk above an empty promise."""
    assert {"DeleteObjectAnnotation", "GetPart", "PutBucketDefaultStorageClass"} <= set(MODEL.operation_names)
