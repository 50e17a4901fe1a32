"""Which operation a request is.

Problem: S3 has one path for over a hundred operations and tells them apart by method, by sub-resources in the query (`?acl`,
`?uploads`, `?uploadId=…`) and by a header (x-amz-copy-source). A name in the query that is overlooked turns "delete the
bucket's policy" into "delete the bucket", and AWS adds such names every year.

Idea: the sub-resources of buckets and of objects are tables of (query name -> operation) per method. Operations go by AWS's
names ("GetObject"), which is what logs, errors and documentation say. What exists at AWS and not here has an entry too, so
that the error names it. For names that no table knows, what a request would change decides:

- PUT, POST and DELETE take the parameters that their operation defines, and no others.
- GET and HEAD ignore unknown parameters with a value (links carry `?v=3` against caches; AWS ignores them too). A name
  without a value is how AWS writes a sub-resource, so an unknown one is refused, unless nobody signed the request: only
  browsers and links come without a signature, and they decorate URLs (`font.woff?a7f3c`).
- `x-id`, which SDKs send, names the operation. It is not needed, but a plain operation that it contradicts is refused.

Source: the requests in the Amazon S3 API Reference, and the service model in botocore 1.45.2 (data/s3/2006-03-01).

Invariants:
- A query that names any sub-resource of AWS never reaches a plain operation.
- Pure: the same request gives the same operation.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.minio_extensions import check_parameter

_BUCKET: dict[str, dict[str, str]] = {
    "GET": {
        "abac": "GetBucketAbac",
        "accelerate": "GetBucketAccelerateConfiguration",
        "acl": "GetBucketAcl",
        "analytics": "GetBucketAnalyticsConfiguration",
        "cors": "GetBucketCors",
        "default-storage-class": "GetBucketDefaultStorageClass",
        "encryption": "GetBucketEncryption",
        "intelligent-tiering": "GetBucketIntelligentTieringConfiguration",
        "inventory": "GetBucketInventoryConfiguration",
        "lifecycle": "GetBucketLifecycleConfiguration",
        "location": "GetBucketLocation",
        "logging": "GetBucketLogging",
        "metadataConfiguration": "GetBucketMetadataConfiguration",
        "metadataTable": "GetBucketMetadataTableConfiguration",
        "metrics": "GetBucketMetricsConfiguration",
        "notification": "GetBucketNotificationConfiguration",
        "object-lock": "GetObjectLockConfiguration",
        "ownershipControls": "GetBucketOwnershipControls",
        "policy": "GetBucketPolicy",
        "policyStatus": "GetBucketPolicyStatus",
        "publicAccessBlock": "GetPublicAccessBlock",
        "replication": "GetBucketReplication",
        "requestPayment": "GetBucketRequestPayment",
        "session": "CreateSession",
        "tagging": "GetBucketTagging",
        "uploads": "ListMultipartUploads",
        "versioning": "GetBucketVersioning",
        "versions": "ListObjectVersions",
        "website": "GetBucketWebsite",
    },
    "PUT": {
        "abac": "PutBucketAbac",
        "accelerate": "PutBucketAccelerateConfiguration",
        "acl": "PutBucketAcl",
        "analytics": "PutBucketAnalyticsConfiguration",
        "cors": "PutBucketCors",
        "default-storage-class": "PutBucketDefaultStorageClass",
        "encryption": "PutBucketEncryption",
        "intelligent-tiering": "PutBucketIntelligentTieringConfiguration",
        "inventory": "PutBucketInventoryConfiguration",
        "lifecycle": "PutBucketLifecycleConfiguration",
        "logging": "PutBucketLogging",
        "metadataAnnotationTable": "UpdateBucketMetadataAnnotationTableConfiguration",
        "metadataInventoryTable": "UpdateBucketMetadataInventoryTableConfiguration",
        "metadataJournalTable": "UpdateBucketMetadataJournalTableConfiguration",
        "metrics": "PutBucketMetricsConfiguration",
        "notification": "PutBucketNotificationConfiguration",
        "object-lock": "PutObjectLockConfiguration",
        "ownershipControls": "PutBucketOwnershipControls",
        "policy": "PutBucketPolicy",
        "publicAccessBlock": "PutPublicAccessBlock",
        "replication": "PutBucketReplication",
        "requestPayment": "PutBucketRequestPayment",
        "tagging": "PutBucketTagging",
        "versioning": "PutBucketVersioning",
        "website": "PutBucketWebsite",
    },
    "DELETE": {
        "analytics": "DeleteBucketAnalyticsConfiguration",
        "cors": "DeleteBucketCors",
        "encryption": "DeleteBucketEncryption",
        "intelligent-tiering": "DeleteBucketIntelligentTieringConfiguration",
        "inventory": "DeleteBucketInventoryConfiguration",
        "lifecycle": "DeleteBucketLifecycle",
        "metadataConfiguration": "DeleteBucketMetadataConfiguration",
        "metadataTable": "DeleteBucketMetadataTableConfiguration",
        "metrics": "DeleteBucketMetricsConfiguration",
        "ownershipControls": "DeleteBucketOwnershipControls",
        "policy": "DeleteBucketPolicy",
        "publicAccessBlock": "DeletePublicAccessBlock",
        "replication": "DeleteBucketReplication",
        "tagging": "DeleteBucketTagging",
        "website": "DeleteBucketWebsite",
    },
    "POST": {
        "delete": "DeleteObjects",
        "metadataConfiguration": "CreateBucketMetadataConfiguration",
        "metadataTable": "CreateBucketMetadataTableConfiguration",
    },
    "HEAD": {},
}

_OBJECT: dict[str, dict[str, str]] = {
    "GET": {
        "acl": "GetObjectAcl",
        "annotation": "GetObjectAnnotation",
        "attributes": "GetObjectAttributes",
        "legal-hold": "GetObjectLegalHold",
        "part": "GetPart",
        "retention": "GetObjectRetention",
        "tagging": "GetObjectTagging",
        "torrent": "GetObjectTorrent",
        "uploadId": "ListParts",
    },
    "PUT": {
        "acl": "PutObjectAcl",
        "annotation": "PutObjectAnnotation",
        "encryption": "UpdateObjectEncryption",
        "legal-hold": "PutObjectLegalHold",
        "renameObject": "RenameObject",
        "retention": "PutObjectRetention",
        "tagging": "PutObjectTagging",
        "uploadId": "UploadPart",
        "partNumber": "UploadPart",
    },
    "DELETE": {
        "annotation": "DeleteObjectAnnotation",
        "tagging": "DeleteObjectTagging",
        "uploadId": "AbortMultipartUpload",
    },
    "POST": {
        "restore": "RestoreObject",
        "select": "SelectObjectContent",
        "uploadId": "CompleteMultipartUpload",
        "uploads": "CreateMultipartUpload",
    },
    "HEAD": {},
}

_PLAIN_BUCKET = {
    "GET": "ListObjects",
    "PUT": "CreateBucket",
    "DELETE": "DeleteBucket",
    "HEAD": "HeadBucket",
    "POST": "PostObject",
}
_PLAIN_OBJECT = {"GET": "GetObject", "PUT": "PutObject", "DELETE": "DeleteObject", "HEAD": "HeadObject"}

_SERVICE = {"GET": "ListBuckets", "HEAD": "ListBuckets"}

SUBRESOURCES = frozenset(name for table in (*_BUCKET.values(), *_OBJECT.values()) for name in table)
OPERATIONS = frozenset(
    {name for table in (*_BUCKET.values(), *_OBJECT.values()) for name in table.values()}
    | set(_PLAIN_BUCKET.values())
    | set(_PLAIN_OBJECT.values())
    | {"ListBuckets", "ListObjectsV2", "CopyObject", "UploadPartCopy"}
)
"""The names of all operations that a request can be."""

_QUALIFIERS: dict[str, frozenset[str]] = {
    "CompleteMultipartUpload": frozenset(("uploadId",)),
    "DeleteBucketAnalyticsConfiguration": frozenset(("id",)),
    "DeleteBucketIntelligentTieringConfiguration": frozenset(("id",)),
    "DeleteBucketInventoryConfiguration": frozenset(("id",)),
    "DeleteBucketMetricsConfiguration": frozenset(("id",)),
    "DeleteObject": frozenset(("versionId",)),
    "DeleteObjectAnnotation": frozenset(("annotationName", "versionId")),
    "DeleteObjectTagging": frozenset(("versionId",)),
    "GetPart": frozenset(("partNumber", "uploadId")),
    "PutBucketAnalyticsConfiguration": frozenset(("id",)),
    "PutBucketIntelligentTieringConfiguration": frozenset(("id",)),
    "PutBucketInventoryConfiguration": frozenset(("id",)),
    "PutBucketMetricsConfiguration": frozenset(("id",)),
    "PutObjectAcl": frozenset(("versionId",)),
    "PutObjectAnnotation": frozenset(("annotationName", "versionId")),
    "PutObjectLegalHold": frozenset(("versionId",)),
    "PutObjectRetention": frozenset(("versionId",)),
    "PutObjectTagging": frozenset(("versionId",)),
    "RestoreObject": frozenset(("versionId",)),
    "SelectObjectContent": frozenset(("select-type",)),
    "UpdateObjectEncryption": frozenset(("versionId",)),
    "UploadPart": frozenset(("partNumber", "uploadId")),
}
"""What an operation takes in the query beside its own sub-resource. Of those that read: what is a sub-resource elsewhere."""

_READ_PARAMETERS = frozenset(
    (
        "annotation-prefix", "annotationName", "bucket-region", "continuation-token", "delimiter", "encoding-type",
        "fetch-owner", "id", "key-marker", "list-type", "marker", "max-annotation-results", "max-buckets", "max-keys",
        "max-parts", "max-uploads", "part-number-marker", "partNumber", "prefix", "response-cache-control",
        "response-content-disposition", "response-content-encoding", "response-content-language",
        "response-content-type", "response-expires", "start-after", "upload-id-marker", "version-id-marker", "versionId",
    )
)  # fmt: skip
"""What operations that read take with a value, which may be empty."""

_WITHOUT_MEANING = frozenset(("x-id", "amz-sdk-invocation-id", "amz-sdk-request"))
"""What SDKs add to any request; the last two reach the query when a URL is presigned."""
_NOT_BUCKETS = "max-directory-buckets"
"""Tells ListDirectoryBuckets from ListBuckets."""
_READS = frozenset(("GET", "HEAD"))
_KNOWN_TO_READS = SUBRESOURCES | _READ_PARAMETERS | _WITHOUT_MEANING
_OF_LISTINGS = frozenset(
    ("delimiter", "encoding-type", "fetch-owner", "list-type", "marker", "max-keys", "start-after")
)
"""What a listing of objects takes and one of buckets does not."""
_NAMED_BY_SDKS = frozenset(
    ("CopyObject", "CreateBucket", "DeleteBucket", "DeleteObject", "GetObject", "ListBuckets", "PutObject")
)
"""Operations without a sub-resource of their own, which x-id is there to tell apart."""
ADDRESSING_HINT = (
    "For virtual-hosted-style requests, the service must know its domain (setting s3_domains of the proxy); path-style "
    "addressing always works."
)
_NO_TABLE: dict[str, str] = {}
_NONE: frozenset[str] = frozenset()


def choose_operation(
    method: str, bucket: bytes, key: bytes, parameters: Mapping[str, str], copies: bool, signed: bool = True
) -> str:
    """The operation's name. `copies`: the request has an x-amz-copy-source header; `signed`: somebody signed it.

    Raises MethodNotAllowed for what is none, NotImplemented for parameters that this store does not know.
    """
    if key:
        plain, subresources, kind = _PLAIN_OBJECT, _OBJECT, "OBJECT"
    elif bucket:
        plain, subresources, kind = _PLAIN_BUCKET, _BUCKET, "BUCKET"
    else:
        plain, subresources, kind = _SERVICE, {}, "SERVICE"
    operation = plain.get(method)
    if parameters:
        named = SUBRESOURCES.intersection(parameters)
        if kind == "SERVICE" and (named or _OF_LISTINGS.intersection(parameters)):
            raise S3Error(
                "InvalidRequest", f"The request is about a bucket, but its path names none. {ADDRESSING_HINT}"
            )
        if named:
            operation = _subresource(subresources.get(method, _NO_TABLE), named) or operation
    if operation is None:
        raise method_not_allowed(method, kind)
    if copies:
        operation = {"PutObject": "CopyObject", "UploadPart": "UploadPartCopy"}.get(operation, operation)
    if parameters:
        _check_parameters(method, operation, parameters, signed)
        if operation == "ListObjects" and parameters.get("list-type", "") not in ("", "1"):
            if parameters["list-type"] != "2":
                raise S3Error("InvalidArgument", "list-type must be 1 or 2.")
            return "ListObjectsV2"
    return operation


def _subresource(table: Mapping[str, str], named: frozenset[str]) -> str | None:
    """The operation of these sub-resources; None where they only qualify a plain one (GET ?partNumber=3).

    Raises MethodNotAllowed for one that this method has not, InvalidArgument for several that don't go together.
    """
    operations = []
    for name in sorted(named):
        operation = table.get(name)
        if operation is not None:
            operations.append(operation)
        elif name != "partNumber":
            raise S3Error("MethodNotAllowed", fields=(("ResourceType", name.upper()),))
    for operation in operations:
        if all(table.get(name) == operation or name in _QUALIFIERS.get(operation, _NONE) for name in named):
            return operation
    if operations:
        names = ", ".join(sorted(named))
        raise invalid_argument("ResourceType", names, f"Conflicting query string parameters: {names}")
    return None


def _check_parameters(method: str, operation: str, parameters: Mapping[str, str], signed: bool) -> None:
    """Refuse a parameter that makes this another operation than the one that was chosen. Raises NotImplemented."""
    if method in _READS:
        if _NOT_BUCKETS in parameters:
            raise unknown_parameter(_NOT_BUCKETS)
        for name, value in parameters.items():
            if name in _KNOWN_TO_READS:
                continue
            check_parameter(name, operation)
            if not value and signed and name[:1].isalpha():
                raise unknown_parameter(name)
    else:
        own = _QUALIFIERS.get("UploadPart" if operation == "UploadPartCopy" else operation, _NONE)
        for name in parameters:
            # `_subresource` has checked sub-resources, but for partNumber, which only qualifies an operation.
            checked = name in SUBRESOURCES and name != "partNumber"
            if not checked and name not in own and name not in _WITHOUT_MEANING:
                raise unknown_parameter(name)
    meant = parameters.get("x-id")
    if meant and meant != operation and operation in _NAMED_BY_SDKS and method != "HEAD":
        if meant not in OPERATIONS:
            raise S3Error("NotImplemented", f"{meant.encode('utf-8', 'replace').decode()[:64]} is not implemented.")
        raise S3Error(
            "InvalidRequest", f"The URL says {meant} (x-id), but method and path say {operation}. {ADDRESSING_HINT}"
        )


def unknown_parameter(name: str) -> S3Error:
    """NotImplemented for a query parameter."""
    shown = name.encode("utf-8", "replace").decode()[:64]
    return S3Error("NotImplemented", f"The query parameter {shown} is not implemented.", (("Parameter", shown),))


def method_not_allowed(method: str, resource_type: str) -> S3Error:
    """MethodNotAllowed as AWS puts it."""
    message = (
        f"{method} needs a bucket, and the path names none. {ADDRESSING_HINT}" if resource_type == "SERVICE" else ""
    )
    return S3Error("MethodNotAllowed", message, fields=(("Method", method), ("ResourceType", resource_type)))
