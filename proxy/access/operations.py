"""The table of S3's operations: the actions that each needs, and the condition keys that it has.

Problem: one effect has many routes. Tags come in a header, a document or a form, or from the source of a copy. A route that
forgets a key or a permission bypasses a Deny. A header that an operation ignores must not satisfy an Allow.

Idea: one row for each operation. Policies see every request as S3's headers: those that its row names, and those that stand
for its body, its upload or its source. Swift's requests are translated to the same rows.

To add an operation, add its row. tests/proxy/access/test_operations.py then tries each of its actions and keys.

Sources: "Actions, resources, and condition keys for Amazon S3" in the Service Authorization Reference; "Required permissions
for Amazon S3 API operations" and "Enforce conditional deletes on Amazon S3 buckets" in the S3 User Guide.

Invariants: pure; every routed operation has a row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple, TypeAlias

from proxy.access.actions import READS, Action
from proxy.http.conditions import entity_tags

Headers: TypeAlias = Mapping[bytes, bytes]

X_ACL: Final = b"x-amz-acl"
X_TAGGING: Final = b"x-amz-tagging"
X_LOCATION: Final = b"locationconstraint"
"""No real header: it stands for the element in CreateBucket's body."""
_X_LOCKABLE: Final = b"x-amz-bucket-object-lock-enabled"

_GRANTS: Final = tuple(f"s3:x-amz-grant-{name}" for name in ("full-control", "read", "read-acp", "write", "write-acp"))
_ACL: Final = ("s3:x-amz-acl", *_GRANTS)
_TAGS: Final = ("s3:RequestObjectTag/", "s3:RequestObjectTagKeys")
_TAGGED: Final = ("s3:ExistingObjectTag/",)
_RETENTION: Final = tuple(
    f"s3:object-lock-{name}" for name in ("mode", "retain-until-date", "remaining-retention-days")
)
_HOLD: Final = "s3:object-lock-legal-hold"
_ENCRYPTION: Final = tuple(
    f"s3:x-amz-server-side-encryption{end}" for end in ("", "-aws-kms-key-id", "-customer-algorithm")
)
_IF_MATCH: Final = "s3:if-match"
_CONDITIONS: Final = (_IF_MATCH, "s3:if-none-match")
_SOURCE: Final = "s3:x-amz-copy-source"
_DIRECTIVE: Final = "s3:x-amz-metadata-directive"
_OWNERSHIP: Final = "s3:x-amz-object-ownership"
_LOCATION: Final = "s3:locationconstraint"
_LISTING: Final = ("s3:delimiter", "s3:max-keys", "s3:prefix")
NEW_OBJECT: Final = (
    *_ACL, *_TAGS, *_RETENTION, _HOLD, *_ENCRYPTION, "s3:x-amz-storage-class", "s3:x-amz-website-redirect-location",
)  # fmt: skip
"""The keys that describe a new object."""
HEADER_OF: Final[Mapping[str, bytes]] = {
    **{key: key.removeprefix("s3:").encode() for key in (*NEW_OBJECT, *_CONDITIONS, _SOURCE, _DIRECTIVE, _OWNERSHIP)},
    **{key: key.replace("s3:", "x-amz-").encode() for key in (*_RETENTION, _HOLD)},
    **dict.fromkeys(_TAGS, X_TAGGING),
    "s3:object-lock-remaining-retention-days": b"x-amz-object-lock-retain-until-date",
    _LOCATION: X_LOCATION,
}
"""The header from which a key gets its value."""


def headers_of(keys: Iterable[str]) -> frozenset[bytes]:
    """The headers behind these keys."""
    return frozenset(HEADER_OF[key] for key in keys if key in HEADER_OF)


X_GRANTS: Final = headers_of(_GRANTS)


def shares_by_acl(headers: Headers) -> bool:
    """Whether a new object or bucket is opened to others. Clients such as rclone send the ACL `private` unasked."""
    canned = headers.get(X_ACL, b"private")
    return not canned.startswith((b"private", b"bucket-owner-")) or not X_GRANTS.isdisjoint(headers)


class Side(NamedTuple):
    """A permission that an operation needs beside its own."""

    action: Action
    headers: frozenset[bytes] = frozenset()
    """It is needed only with one of these. Empty: always."""
    when: Callable[[Headers], bool] = lambda _: True
    of_version: Action | None = None
    by_acl: bool = True
    """An ACL that allows the operation allows this too. Only policies tell the two apart."""

    def action_for(self, version: str | None) -> Action:
        """The action for a request that names this version, or none."""
        return self.action if version is None else self.of_version or self.action


@dataclass(frozen=True)
class Needs:
    """One row of the table."""

    action: Action
    of_version: Action | None = None
    """Replaces `action` if the request names a version. It has the key s3:versionid."""
    keys: tuple[str, ...] = ()
    """Condition keys from headers, query, form fields and the existing object, beside those that all requests have."""
    from_body: tuple[str, ...] = ()
    from_upload: tuple[str, ...] = ()
    """Keys with the values that CreateMultipartUpload had."""
    from_source: tuple[str, ...] = ()
    """Keys for what a copy takes over."""
    also: tuple[Side, ...] = ()
    source: tuple[str, ...] = ()
    """What a copy does to its source. It reads the tags only if it takes some over."""
    shows: tuple[str, ...] = ()
    """Operations whose results are among the answer's headers, for callers who may run them."""
    may_need: tuple[Action, ...] = ()
    """What the operation asks for by itself, with the same keys: to bypass a retention, or to write a replica."""
    creates: bool = True
    """s3:ObjectCreationOperation, if the action is PutObject."""

    def action_for(self, version: str | None) -> Action:
        """The action for a request that names this version, or none."""
        return self.action if version is None else self.of_version or self.action

    @cached_property
    def all_keys(self) -> frozenset[str]:
        """All of the operation's condition keys, wherever they come from."""
        creation = ("s3:ObjectCreationOperation",) if self.action is Action.PUT_OBJECT else ()
        return frozenset((*self.keys, *self.from_body, *self.from_upload, *self.from_source, *creation))

    @cached_property
    def headers(self) -> frozenset[bytes]:
        """The headers of a request that policies may see."""
        return headers_of(self.keys) | self._side_headers | {b"referer", b"user-agent"}

    @cached_property
    def _side_headers(self) -> frozenset[bytes]:
        return frozenset(header for side in self.also for header in side.headers)

    @cached_property
    def _is_never_plain(self) -> bool:
        return bool(self.from_body or self.from_upload) or not all(side.headers for side in self.also)

    def is_plain(self, headers: Headers) -> bool:
        """Whether one decision on the request's head is enough to start the operation."""
        return not self._is_never_plain and (not self.also or self._side_headers.isdisjoint(headers))

    def sides(self, headers: Headers) -> list[Side]:
        """The further permissions that a request needs."""
        return [
            side for side in self.also if not (side.headers and side.headers.isdisjoint(headers)) and side.when(headers)
        ]


_SETS: Final = (
    Side(Action.PUT_OBJECT_ACL, headers_of(_ACL), shares_by_acl),
    Side(Action.PUT_OBJECT_TAGGING, headers_of(_TAGS), lambda headers: bool(headers[X_TAGGING])),
    Side(Action.PUT_OBJECT_RETENTION, headers_of(_RETENTION), by_acl=False),
    Side(Action.PUT_OBJECT_LEGAL_HOLD, headers_of([_HOLD]), by_acl=False),
)
_READS: Final = Side(Action.GET_OBJECT, of_version=Action.GET_OBJECT_VERSION)
_COMPARES: Final = _READS._replace(
    headers=headers_of([_IF_MATCH]), when=lambda headers: entity_tags(headers[b"if-match"]) != ("*",)
)
"""The outcome of a comparison with an ETag tells something about the object's content."""
_CONFIGURES: Final = (
    Side(Action.PUT_BUCKET_ACL, headers_of(_ACL), shares_by_acl),
    Side(Action.PUT_BUCKET_OWNERSHIP_CONTROLS, headers_of([_OWNERSHIP])),
    Side(Action.TAG_RESOURCE, headers_of(_TAGS)),
    *(
        Side(action, frozenset([_X_LOCKABLE]), lambda headers: headers[_X_LOCKABLE].lower() == b"true")
        for action in (Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION, Action.PUT_BUCKET_VERSIONING)
    ),
)
_BYPASS: Final = (Action.BYPASS_GOVERNANCE_RETENTION,)
_REPLICA: Final = (Action.REPLICATE_OBJECT,)
_SHOWN: Final = ("GetObjectTagging", "GetObjectRetention", "GetObjectLegalHold")
OWNERS_ONLY: Final = Needs(Action.MANAGE_BUCKET)
"""For operations that only answer NotImplemented."""
_NOT_IMPLEMENTED: Final = (
    "CreateBucketMetadataConfiguration", "CreateBucketMetadataTableConfiguration", "CreateSession",
    "DeleteBucketMetadataConfiguration", "DeleteBucketMetadataTableConfiguration", "DeleteObjectAnnotation",
    "GetBucketAbac", "GetBucketDefaultStorageClass", "GetBucketMetadataConfiguration",
    "GetBucketMetadataTableConfiguration", "GetObjectAnnotation", "GetPart", "PutBucketAbac",
    "PutBucketDefaultStorageClass", "PutObjectAnnotation", "RenameObject", "RestoreObject", "SelectObjectContent",
    "UpdateBucketMetadataAnnotationTableConfiguration", "UpdateBucketMetadataInventoryTableConfiguration",
    "UpdateBucketMetadataJournalTableConfiguration", "UpdateObjectEncryption",
)  # fmt: skip

NEEDS: Final[Mapping[str, Needs]] = {
    # Objects
    "AbortMultipartUpload": Needs(Action.ABORT_MULTIPART_UPLOAD),
    "CompleteMultipartUpload": Needs(
        Action.PUT_OBJECT, keys=_CONDITIONS, from_upload=NEW_OBJECT, also=(_COMPARES,), may_need=_REPLICA
    ),
    "CopyObject": Needs(
        Action.PUT_OBJECT,
        keys=(*NEW_OBJECT, *_CONDITIONS, _SOURCE, _DIRECTIVE),
        from_source=_TAGS,
        also=(*_SETS, _COMPARES),
        source=("GetObject", "GetObjectTagging"),
    ),
    "CreateMultipartUpload": Needs(Action.PUT_OBJECT, keys=NEW_OBJECT, also=_SETS, may_need=_REPLICA, creates=False),
    "DeleteObject": Needs(
        Action.DELETE_OBJECT,
        Action.DELETE_OBJECT_VERSION,
        keys=(_IF_MATCH,),
        also=(_COMPARES,),
        may_need=(*_BYPASS, Action.REPLICATE_DELETE),
    ),
    "DeleteObjects": Needs(Action.DELETE_OBJECTS, may_need=_BYPASS),  # each entry is a DeleteObject
    "DeleteObjectTagging": Needs(Action.DELETE_OBJECT_TAGGING, Action.DELETE_OBJECT_VERSION_TAGGING, keys=_TAGGED),
    "GetObject": Needs(Action.GET_OBJECT, Action.GET_OBJECT_VERSION, keys=_TAGGED, shows=_SHOWN),
    "GetObjectAcl": Needs(Action.GET_OBJECT_ACL, Action.GET_OBJECT_VERSION_ACL, keys=_TAGGED),
    "GetObjectAttributes": Needs(
        Action.GET_OBJECT_ATTRIBUTES, Action.GET_OBJECT_VERSION_ATTRIBUTES, keys=_TAGGED, also=(_READS,)
    ),
    "GetObjectLegalHold": Needs(Action.GET_OBJECT_LEGAL_HOLD),
    "GetObjectRetention": Needs(Action.GET_OBJECT_RETENTION),
    "GetObjectTagging": Needs(Action.GET_OBJECT_TAGGING, Action.GET_OBJECT_VERSION_TAGGING, keys=_TAGGED),
    "GetObjectTorrent": Needs(Action.GET_OBJECT, Action.GET_OBJECT_VERSION, keys=_TAGGED),
    "HeadObject": Needs(Action.GET_OBJECT, Action.GET_OBJECT_VERSION, keys=_TAGGED, shows=_SHOWN),
    "ListParts": Needs(Action.LIST_MULTIPART_UPLOAD_PARTS),
    "PostObject": Needs(Action.PUT_OBJECT, keys=NEW_OBJECT, also=_SETS),
    "PutObject": Needs(
        Action.PUT_OBJECT,
        keys=(*NEW_OBJECT, *_CONDITIONS),
        also=(*_SETS, _COMPARES),
        may_need=(*_REPLICA, Action.REPLICATE_TAGS),
    ),
    "PutObjectAcl": Needs(
        Action.PUT_OBJECT_ACL, Action.PUT_OBJECT_VERSION_ACL, keys=(*_ACL, *_TAGGED), from_body=_GRANTS
    ),
    "PutObjectLegalHold": Needs(Action.PUT_OBJECT_LEGAL_HOLD, from_body=(_HOLD,)),
    "PutObjectRetention": Needs(Action.PUT_OBJECT_RETENTION, from_body=_RETENTION, may_need=_BYPASS),
    "PutObjectTagging": Needs(
        Action.PUT_OBJECT_TAGGING, Action.PUT_OBJECT_VERSION_TAGGING, keys=_TAGGED, from_body=_TAGS
    ),
    "UploadPart": Needs(Action.PUT_OBJECT, from_upload=NEW_OBJECT, creates=False),
    "UploadPartCopy": Needs(
        Action.PUT_OBJECT, keys=(_SOURCE,), from_upload=NEW_OBJECT, source=("GetObject",), creates=False
    ),
    # Buckets
    "CreateBucket": Needs(Action.CREATE_BUCKET, keys=(*_ACL, _OWNERSHIP), from_body=(_LOCATION,), also=_CONFIGURES),
    "DeleteBucket": Needs(Action.DELETE_BUCKET),
    "DeleteBucketAnalyticsConfiguration": Needs(Action.PUT_ANALYTICS_CONFIGURATION),
    "DeleteBucketCors": Needs(Action.PUT_BUCKET_CORS),
    "DeleteBucketEncryption": Needs(Action.PUT_ENCRYPTION_CONFIGURATION),
    "DeleteBucketIntelligentTieringConfiguration": Needs(Action.PUT_INTELLIGENT_TIERING_CONFIGURATION),
    "DeleteBucketInventoryConfiguration": Needs(Action.PUT_INVENTORY_CONFIGURATION),
    "DeleteBucketLifecycle": Needs(Action.PUT_LIFECYCLE_CONFIGURATION),
    "DeleteBucketMetricsConfiguration": Needs(Action.PUT_METRICS_CONFIGURATION),
    "DeleteBucketOwnershipControls": Needs(Action.PUT_BUCKET_OWNERSHIP_CONTROLS),
    "DeleteBucketPolicy": Needs(Action.DELETE_BUCKET_POLICY),
    "DeleteBucketReplication": Needs(Action.PUT_REPLICATION_CONFIGURATION),
    "DeleteBucketTagging": Needs(Action.PUT_BUCKET_TAGGING),
    "DeleteBucketWebsite": Needs(Action.DELETE_BUCKET_WEBSITE),
    "DeletePublicAccessBlock": Needs(Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK),
    "GetBucketAccelerateConfiguration": Needs(Action.GET_ACCELERATE_CONFIGURATION),
    "GetBucketAcl": Needs(Action.GET_BUCKET_ACL),
    "GetBucketAnalyticsConfiguration": Needs(Action.GET_ANALYTICS_CONFIGURATION),
    "GetBucketCors": Needs(Action.GET_BUCKET_CORS),
    "GetBucketEncryption": Needs(Action.GET_ENCRYPTION_CONFIGURATION),
    "GetBucketIntelligentTieringConfiguration": Needs(Action.GET_INTELLIGENT_TIERING_CONFIGURATION),
    "GetBucketInventoryConfiguration": Needs(Action.GET_INVENTORY_CONFIGURATION),
    "GetBucketLifecycleConfiguration": Needs(Action.GET_LIFECYCLE_CONFIGURATION),
    "GetBucketLocation": Needs(Action.GET_BUCKET_LOCATION),
    "GetBucketLogging": Needs(Action.GET_BUCKET_LOGGING),
    "GetBucketMetricsConfiguration": Needs(Action.GET_METRICS_CONFIGURATION),
    "GetBucketNotificationConfiguration": Needs(Action.GET_BUCKET_NOTIFICATION),
    "GetBucketOwnershipControls": Needs(Action.GET_BUCKET_OWNERSHIP_CONTROLS),
    "GetBucketPolicy": Needs(Action.GET_BUCKET_POLICY),
    "GetBucketPolicyStatus": Needs(Action.GET_BUCKET_POLICY_STATUS),
    "GetBucketReplication": Needs(Action.GET_REPLICATION_CONFIGURATION),
    "GetBucketRequestPayment": Needs(Action.GET_BUCKET_REQUEST_PAYMENT),
    "GetBucketTagging": Needs(Action.GET_BUCKET_TAGGING),
    "GetBucketVersioning": Needs(Action.GET_BUCKET_VERSIONING),
    "GetBucketWebsite": Needs(Action.GET_BUCKET_WEBSITE),
    "GetObjectLockConfiguration": Needs(Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION),
    "GetPublicAccessBlock": Needs(Action.GET_BUCKET_PUBLIC_ACCESS_BLOCK),
    "HeadBucket": Needs(Action.LIST_BUCKET),
    "ListBuckets": Needs(Action.LIST_ALL_MY_BUCKETS),
    "ListMultipartUploads": Needs(Action.LIST_BUCKET_MULTIPART_UPLOADS, keys=_LISTING),
    "ListObjectVersions": Needs(Action.LIST_BUCKET_VERSIONS, keys=_LISTING),
    "ListObjects": Needs(Action.LIST_BUCKET, keys=_LISTING),
    "ListObjectsV2": Needs(Action.LIST_BUCKET, keys=_LISTING),
    "PutBucketAccelerateConfiguration": Needs(Action.PUT_ACCELERATE_CONFIGURATION),
    "PutBucketAcl": Needs(Action.PUT_BUCKET_ACL, keys=_ACL, from_body=_GRANTS),
    "PutBucketAnalyticsConfiguration": Needs(Action.PUT_ANALYTICS_CONFIGURATION),
    "PutBucketCors": Needs(Action.PUT_BUCKET_CORS),
    "PutBucketEncryption": Needs(Action.PUT_ENCRYPTION_CONFIGURATION),
    "PutBucketIntelligentTieringConfiguration": Needs(Action.PUT_INTELLIGENT_TIERING_CONFIGURATION),
    "PutBucketInventoryConfiguration": Needs(Action.PUT_INVENTORY_CONFIGURATION),
    "PutBucketLifecycleConfiguration": Needs(Action.PUT_LIFECYCLE_CONFIGURATION),
    "PutBucketLogging": Needs(Action.PUT_BUCKET_LOGGING),
    "PutBucketMetricsConfiguration": Needs(Action.PUT_METRICS_CONFIGURATION),
    "PutBucketNotificationConfiguration": Needs(Action.PUT_BUCKET_NOTIFICATION),
    "PutBucketOwnershipControls": Needs(Action.PUT_BUCKET_OWNERSHIP_CONTROLS),
    "PutBucketPolicy": Needs(Action.PUT_BUCKET_POLICY),
    "PutBucketReplication": Needs(Action.PUT_REPLICATION_CONFIGURATION),
    "PutBucketRequestPayment": Needs(Action.PUT_BUCKET_REQUEST_PAYMENT),
    "PutBucketTagging": Needs(Action.PUT_BUCKET_TAGGING),
    "PutBucketVersioning": Needs(Action.PUT_BUCKET_VERSIONING),
    "PutBucketWebsite": Needs(Action.PUT_BUCKET_WEBSITE),
    "PutObjectLockConfiguration": Needs(Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION),
    "PutPublicAccessBlock": Needs(Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK),
    **dict.fromkeys(_NOT_IMPLEMENTED, OWNERS_ONLY),
}


def _actions_by_key() -> dict[str, frozenset[Action]]:
    """What an operation sets on the side has the operation's keys, so that one statement can allow both."""
    found: dict[str, set[Action | None]] = {"s3:versionid": {needs.of_version for needs in NEEDS.values()}}
    for needs in NEEDS.values():
        sides = {side.action for side in needs.also} - READS
        for key in needs.all_keys:
            found.setdefault(key, set()).update(sides, needs.may_need, (needs.action, needs.of_version))
    return {key: frozenset(filter(None, actions)) for key, actions in found.items()}


ACTIONS_WITH: Final[Mapping[str, frozenset[Action]]] = _actions_by_key()
"""The actions that have a key. Keys that are not here belong to all."""
