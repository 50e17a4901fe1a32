"""What a request does, in AWS's words: the vocabulary of ACLs, bucket policies and both dialects.

Invariant: an action whose value is a name of AWS is asked for wherever AWS requires it, so that a policy can name it.
"""

from __future__ import annotations

from enum import Enum
from typing import Final


class Action(Enum):
    """What a request does. An operation of which AWS says "requires s3:GetObject" is a GetObject."""

    GET_OBJECT = "GetObject"
    GET_OBJECT_ACL = "GetObjectAcl"
    GET_OBJECT_ATTRIBUTES = "GetObjectAttributes"
    GET_OBJECT_LEGAL_HOLD = "GetObjectLegalHold"
    GET_OBJECT_RETENTION = "GetObjectRetention"
    GET_OBJECT_TAGGING = "GetObjectTagging"
    GET_OBJECT_VERSION = "GetObjectVersion"
    GET_OBJECT_VERSION_ACL = "GetObjectVersionAcl"
    GET_OBJECT_VERSION_ATTRIBUTES = "GetObjectVersionAttributes"
    GET_OBJECT_VERSION_TAGGING = "GetObjectVersionTagging"

    LIST_BUCKET = "ListBucket"
    LIST_BUCKET_VERSIONS = "ListBucketVersions"
    LIST_BUCKET_MULTIPART_UPLOADS = "ListBucketMultipartUploads"
    GET_BUCKET_LOCATION = "GetBucketLocation"

    PUT_OBJECT = "PutObject"
    PUT_OBJECT_ACL = "PutObjectAcl"
    PUT_OBJECT_LEGAL_HOLD = "PutObjectLegalHold"
    PUT_OBJECT_RETENTION = "PutObjectRetention"
    PUT_OBJECT_TAGGING = "PutObjectTagging"
    DELETE_OBJECT = "DeleteObject"
    DELETE_OBJECT_TAGGING = "DeleteObjectTagging"
    PUT_OBJECT_VERSION_ACL = "PutObjectVersionAcl"
    PUT_OBJECT_VERSION_TAGGING = "PutObjectVersionTagging"
    DELETE_OBJECT_VERSION = "DeleteObjectVersion"
    DELETE_OBJECT_VERSION_TAGGING = "DeleteObjectVersionTagging"
    REPLICATE_OBJECT = "ReplicateObject"
    REPLICATE_DELETE = "ReplicateDelete"
    REPLICATE_TAGS = "ReplicateTags"
    BYPASS_GOVERNANCE_RETENTION = "BypassGovernanceRetention"
    """Asked for beside a deletion or a new retention."""
    ABORT_MULTIPART_UPLOAD = "AbortMultipartUpload"
    LIST_MULTIPART_UPLOAD_PARTS = "ListMultipartUploadParts"
    DELETE_OBJECTS = "DeleteObjects"
    """Many at once. Where a policy tells keys apart, each is asked about as a DeleteObject."""

    CREATE_BUCKET = "CreateBucket"
    DELETE_BUCKET = "DeleteBucket"
    GET_ACCELERATE_CONFIGURATION = "GetAccelerateConfiguration"
    PUT_ACCELERATE_CONFIGURATION = "PutAccelerateConfiguration"
    GET_BUCKET_ACL = "GetBucketAcl"
    PUT_BUCKET_ACL = "PutBucketAcl"
    GET_BUCKET_CORS = "GetBucketCORS"
    PUT_BUCKET_CORS = "PutBucketCORS"
    GET_BUCKET_LOGGING = "GetBucketLogging"
    PUT_BUCKET_LOGGING = "PutBucketLogging"
    GET_BUCKET_NOTIFICATION = "GetBucketNotification"
    PUT_BUCKET_NOTIFICATION = "PutBucketNotification"
    GET_BUCKET_OBJECT_LOCK_CONFIGURATION = "GetBucketObjectLockConfiguration"
    PUT_BUCKET_OBJECT_LOCK_CONFIGURATION = "PutBucketObjectLockConfiguration"
    GET_BUCKET_OWNERSHIP_CONTROLS = "GetBucketOwnershipControls"
    PUT_BUCKET_OWNERSHIP_CONTROLS = "PutBucketOwnershipControls"
    GET_BUCKET_POLICY = "GetBucketPolicy"
    PUT_BUCKET_POLICY = "PutBucketPolicy"
    DELETE_BUCKET_POLICY = "DeleteBucketPolicy"
    GET_BUCKET_POLICY_STATUS = "GetBucketPolicyStatus"
    GET_BUCKET_PUBLIC_ACCESS_BLOCK = "GetBucketPublicAccessBlock"
    PUT_BUCKET_PUBLIC_ACCESS_BLOCK = "PutBucketPublicAccessBlock"
    GET_BUCKET_REQUEST_PAYMENT = "GetBucketRequestPayment"
    PUT_BUCKET_REQUEST_PAYMENT = "PutBucketRequestPayment"
    GET_BUCKET_TAGGING = "GetBucketTagging"
    PUT_BUCKET_TAGGING = "PutBucketTagging"
    GET_BUCKET_VERSIONING = "GetBucketVersioning"
    PUT_BUCKET_VERSIONING = "PutBucketVersioning"
    DELETE_BUCKET_WEBSITE = "DeleteBucketWebsite"
    GET_BUCKET_WEBSITE = "GetBucketWebsite"
    PUT_BUCKET_WEBSITE = "PutBucketWebsite"
    GET_INVENTORY_CONFIGURATION = "GetInventoryConfiguration"
    PUT_INVENTORY_CONFIGURATION = "PutInventoryConfiguration"
    GET_ENCRYPTION_CONFIGURATION = "GetEncryptionConfiguration"
    PUT_ENCRYPTION_CONFIGURATION = "PutEncryptionConfiguration"
    GET_LIFECYCLE_CONFIGURATION = "GetLifecycleConfiguration"
    PUT_LIFECYCLE_CONFIGURATION = "PutLifecycleConfiguration"
    GET_REPLICATION_CONFIGURATION = "GetReplicationConfiguration"
    PUT_REPLICATION_CONFIGURATION = "PutReplicationConfiguration"
    GET_ANALYTICS_CONFIGURATION = "GetAnalyticsConfiguration"
    PUT_ANALYTICS_CONFIGURATION = "PutAnalyticsConfiguration"
    GET_INTELLIGENT_TIERING_CONFIGURATION = "GetIntelligentTieringConfiguration"
    PUT_INTELLIGENT_TIERING_CONFIGURATION = "PutIntelligentTieringConfiguration"
    GET_METRICS_CONFIGURATION = "GetMetricsConfiguration"
    PUT_METRICS_CONFIGURATION = "PutMetricsConfiguration"
    TAG_RESOURCE = "TagResource"

    MANAGE_BUCKET = "ManageBucket"
    """All else that concerns a bucket, and Swift's changes of a container's metadata. What others than its owner may be let
    in to gets an action of its own."""
    LIST_ALL_MY_BUCKETS = "ListAllMyBuckets"
    MANAGE_ACCOUNT = "ManageAccount"
    ADMINISTER_ACCOUNT = "AdministerAccount"
    """Make and delete accounts."""

    __hash__ = object.__hash__
    """Enum's own is a function in Python, and each decision looks into several sets."""


READS: Final = frozenset(
    (
        Action.GET_OBJECT,
        Action.GET_OBJECT_ATTRIBUTES,
        Action.GET_OBJECT_TAGGING,
        Action.GET_OBJECT_VERSION,
        Action.GET_OBJECT_VERSION_ATTRIBUTES,
        Action.GET_OBJECT_VERSION_TAGGING,
    )
)
LISTS: Final = frozenset(
    (
        Action.LIST_BUCKET,
        Action.LIST_BUCKET_VERSIONS,
        Action.LIST_BUCKET_MULTIPART_UPLOADS,
        Action.GET_BUCKET_LOCATION,
    )
)
WRITES: Final = frozenset(
    (
        Action.PUT_OBJECT,
        Action.PUT_OBJECT_TAGGING,
        Action.DELETE_OBJECT,
        Action.DELETE_OBJECTS,
        Action.DELETE_OBJECT_TAGGING,
        Action.PUT_OBJECT_VERSION_TAGGING,
        Action.DELETE_OBJECT_VERSION,
        Action.DELETE_OBJECT_VERSION_TAGGING,
        Action.ABORT_MULTIPART_UPLOAD,
        Action.LIST_MULTIPART_UPLOAD_PARTS,
    )
)
"""What a container's ACL can give: its read ACL the first, and the second with a condition; its write ACL the third."""

LOCKS: Final = frozenset(
    (
        Action.GET_OBJECT_LEGAL_HOLD,
        Action.GET_OBJECT_RETENTION,
        Action.PUT_OBJECT_LEGAL_HOLD,
        Action.PUT_OBJECT_RETENTION,
    )
)
"""What no ACL gives: a stranger could keep objects there for ever."""
REPLICATES: Final = frozenset((Action.REPLICATE_OBJECT, Action.REPLICATE_DELETE, Action.REPLICATE_TAGS))
"""What another site needs besides the right to write. No ACL gives it, because a replica is dated by its sender."""
POLICY_UPKEEP: Final = frozenset((Action.GET_BUCKET_POLICY, Action.PUT_BUCKET_POLICY, Action.DELETE_BUCKET_POLICY))
"""What an administrator may do whatever a policy says, and nobody outside of the bucket's project."""
ON_OBJECTS: Final = (
    READS
    | (WRITES - {Action.DELETE_OBJECTS})
    | LOCKS
    | REPLICATES
    | {
        Action.BYPASS_GOVERNANCE_RETENTION,
        Action.GET_OBJECT_ACL,
        Action.PUT_OBJECT_ACL,
        Action.GET_OBJECT_VERSION_ACL,
        Action.PUT_OBJECT_VERSION_ACL,
    }
)
"""What is done to an object; all else is done to its bucket, or to the account."""
OF_ACCOUNTS: Final = frozenset(
    (Action.CREATE_BUCKET, Action.LIST_ALL_MY_BUCKETS, Action.MANAGE_ACCOUNT, Action.ADMINISTER_ACCOUNT)
)
"""What no bucket's policy is about."""
WITHOUT_REQUESTS: Final = frozenset(
    (
        "GetObjectTorrent", "GetObjectVersionForReplication", "GetObjectVersionTorrent",
        "ObjectOwnerOverrideToBucketOwner", "RestoreObject",
    )
)  # fmt: skip
"""AWS's names for what no request does here. A policy may name them: allowed or denied, nothing of the kind happens."""
