"""Which bucket a name means to whoever asks, and whether they may do there what they ask for.

Problem: bucket names are one name space for all users, while containers are in accounts, and two accounts may have one of
the same name (Swift makes them). An operation must know the account, and its caller's rights there, before it begins: a body
can be read only once.

Idea: the caller's own account first, where the container's settings are in the cache of the store; only for a bucket that is
not there the registry of names is read, and its owner's container asked. What may be done is `proxy.access`'s decision;
`ACTIONS` says what each operation is there.

Invariants:
- The account that `admit` finds is the one that the operation runs in.
- Strangers learn of a name that it is taken, and nothing else: 403, and 404 where nobody has it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from proxy.access.authorization import Action, Refused, Who, authorize
from proxy.access.manifests import TooDeep, check_parts
from proxy.identity.user_store import UserStore
from proxy.identity.users import User
from proxy.s3.acls import GRANT_HEADERS, X_ACL
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.grants import owner_of
from proxy.s3.listing import text_parameter
from proxy.s3.request.locks import HOLD, MODE
from proxy.store.bucket_names import BucketNames
from proxy.store.model import NoSuchAccount, NoSuchContainer, ObjectInfo
from proxy.store.settings import ContainerSettings
from proxy.store.store import ObjectStore

ACTIONS: Final[Mapping[str, Action]] = {
    "AbortMultipartUpload": Action.ABORT_MULTIPART_UPLOAD,
    "CompleteMultipartUpload": Action.PUT_OBJECT,
    "CopyObject": Action.PUT_OBJECT,
    "CreateBucket": Action.CREATE_BUCKET,
    "CreateMultipartUpload": Action.PUT_OBJECT,
    "DeleteBucket": Action.DELETE_BUCKET,
    "DeleteBucketCors": Action.PUT_BUCKET_CORS,
    "DeleteBucketEncryption": Action.PUT_ENCRYPTION_CONFIGURATION,
    "DeleteBucketInventoryConfiguration": Action.PUT_INVENTORY_CONFIGURATION,
    "DeleteBucketLifecycle": Action.PUT_LIFECYCLE_CONFIGURATION,
    "DeleteBucketOwnershipControls": Action.PUT_BUCKET_OWNERSHIP_CONTROLS,
    "DeleteBucketPolicy": Action.DELETE_BUCKET_POLICY,
    "DeleteBucketTagging": Action.PUT_BUCKET_TAGGING,
    "DeleteBucketWebsite": Action.DELETE_BUCKET_WEBSITE,
    "DeleteObject": Action.DELETE_OBJECT,
    "DeleteObjects": Action.DELETE_OBJECTS,
    "DeleteObjectTagging": Action.DELETE_OBJECT_TAGGING,
    "DeletePublicAccessBlock": Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK,
    "GetBucketAccelerateConfiguration": Action.GET_ACCELERATE_CONFIGURATION,
    "GetBucketAcl": Action.GET_BUCKET_ACL,
    "GetBucketCors": Action.GET_BUCKET_CORS,
    "GetBucketEncryption": Action.GET_ENCRYPTION_CONFIGURATION,
    "GetBucketInventoryConfiguration": Action.GET_INVENTORY_CONFIGURATION,
    "GetBucketLifecycleConfiguration": Action.GET_LIFECYCLE_CONFIGURATION,
    "GetBucketLocation": Action.GET_BUCKET_LOCATION,
    "GetBucketLogging": Action.GET_BUCKET_LOGGING,
    "GetBucketNotificationConfiguration": Action.GET_BUCKET_NOTIFICATION,
    "GetBucketOwnershipControls": Action.GET_BUCKET_OWNERSHIP_CONTROLS,
    "GetBucketPolicy": Action.GET_BUCKET_POLICY,
    "GetBucketPolicyStatus": Action.GET_BUCKET_POLICY_STATUS,
    "GetBucketReplication": Action.GET_REPLICATION_CONFIGURATION,
    "GetBucketRequestPayment": Action.GET_BUCKET_REQUEST_PAYMENT,
    "GetBucketTagging": Action.GET_BUCKET_TAGGING,
    "GetBucketVersioning": Action.GET_BUCKET_VERSIONING,
    "GetBucketWebsite": Action.GET_BUCKET_WEBSITE,
    "GetObject": Action.GET_OBJECT,
    "GetObjectAcl": Action.GET_OBJECT_ACL,
    "GetObjectAttributes": Action.GET_OBJECT_ATTRIBUTES,
    "GetObjectLegalHold": Action.GET_OBJECT_LEGAL_HOLD,
    "GetObjectLockConfiguration": Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION,
    "GetObjectRetention": Action.GET_OBJECT_RETENTION,
    "GetObjectTagging": Action.GET_OBJECT_TAGGING,
    "GetPublicAccessBlock": Action.GET_BUCKET_PUBLIC_ACCESS_BLOCK,
    "HeadBucket": Action.LIST_BUCKET,
    "HeadObject": Action.GET_OBJECT,
    "ListBuckets": Action.LIST_ALL_MY_BUCKETS,
    "ListMultipartUploads": Action.LIST_BUCKET_MULTIPART_UPLOADS,
    "ListObjects": Action.LIST_BUCKET,
    "ListObjectsV2": Action.LIST_BUCKET,
    "ListObjectVersions": Action.LIST_BUCKET_VERSIONS,
    "ListParts": Action.LIST_MULTIPART_UPLOAD_PARTS,
    "PutBucketAccelerateConfiguration": Action.PUT_ACCELERATE_CONFIGURATION,
    "PutBucketAcl": Action.PUT_BUCKET_ACL,
    "PutBucketCors": Action.PUT_BUCKET_CORS,
    "PutBucketEncryption": Action.PUT_ENCRYPTION_CONFIGURATION,
    "PutBucketInventoryConfiguration": Action.PUT_INVENTORY_CONFIGURATION,
    "PutBucketLifecycleConfiguration": Action.PUT_LIFECYCLE_CONFIGURATION,
    "PutBucketLogging": Action.PUT_BUCKET_LOGGING,
    "PutBucketNotificationConfiguration": Action.PUT_BUCKET_NOTIFICATION,
    "PutBucketOwnershipControls": Action.PUT_BUCKET_OWNERSHIP_CONTROLS,
    "PutBucketPolicy": Action.PUT_BUCKET_POLICY,
    "PutBucketReplication": Action.PUT_REPLICATION_CONFIGURATION,
    "DeleteBucketReplication": Action.PUT_REPLICATION_CONFIGURATION,
    "PutBucketRequestPayment": Action.PUT_BUCKET_REQUEST_PAYMENT,
    "PutBucketTagging": Action.PUT_BUCKET_TAGGING,
    "PutBucketVersioning": Action.PUT_BUCKET_VERSIONING,
    "PutBucketWebsite": Action.PUT_BUCKET_WEBSITE,
    "PutObject": Action.PUT_OBJECT,
    "PutObjectAcl": Action.PUT_OBJECT_ACL,
    "PutObjectLegalHold": Action.PUT_OBJECT_LEGAL_HOLD,
    "PutObjectLockConfiguration": Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION,
    "PutObjectRetention": Action.PUT_OBJECT_RETENTION,
    "PutObjectTagging": Action.PUT_OBJECT_TAGGING,
    "PutPublicAccessBlock": Action.PUT_BUCKET_PUBLIC_ACCESS_BLOCK,
    "UploadPart": Action.PUT_OBJECT,
    "UploadPartCopy": Action.PUT_OBJECT,
}
"""What an operation does. Those that are not here are MANAGE_BUCKET."""
_OF_VERSIONS: Final[dict[str, Action]] = {
    "DeleteObject": Action.DELETE_OBJECT_VERSION,
    "DeleteObjectTagging": Action.DELETE_OBJECT_VERSION_TAGGING,
    "GetObject": Action.GET_OBJECT_VERSION,
    "GetObjectAcl": Action.GET_OBJECT_VERSION_ACL,
    "GetObjectAttributes": Action.GET_OBJECT_VERSION_ATTRIBUTES,
    "GetObjectTagging": Action.GET_OBJECT_VERSION_TAGGING,
    "HeadObject": Action.GET_OBJECT_VERSION,
    "PutObjectAcl": Action.PUT_OBJECT_VERSION_ACL,
    "PutObjectTagging": Action.PUT_OBJECT_VERSION_TAGGING,
}
"""The same where the request names a version."""
BYPASS: Final = b"x-amz-bypass-governance-retention"
_BY_HEADER: Final = {
    b"x-amz-tagging": Action.PUT_OBJECT_TAGGING,
    MODE: Action.PUT_OBJECT_RETENTION,
    HOLD: Action.PUT_OBJECT_LEGAL_HOLD,
}
"""What a write does besides, by the header that asks for it."""
_UPLOADS: Final = frozenset(operation for operation, action in ACTIONS.items() if action is Action.PUT_OBJECT)
_SHOWS_NO_NAMES: Final = frozenset(("DeleteObjects", "GetBucketLocation", "GetBucketVersioning", "HeadBucket"))
"""Operations on a bucket that tell nothing of the keys in it, or ask about each key (DeleteObjects)."""


def action_of(operation: str, parameters: Mapping[str, str]) -> Action:
    """What a request does."""
    if "versionId" in parameters and operation in _OF_VERSIONS:
        return _OF_VERSIONS[operation]
    return ACTIONS.get(operation, Action.MANAGE_BUCKET)


def prefix_of(call: Call) -> bytes | None:
    """What all keys begin with that an operation on a bucket shows; None where it shows none. Raises InvalidArgument."""
    return None if call.key or call.operation in _SHOWS_NO_NAMES else text_parameter(call.parameters, "prefix")


def also_does(call: Call) -> tuple[Action, ...]:
    """What else a request does, which a policy may tell apart. ACLs that give the first of its actions give these, too, but
    for locks."""
    if call.operation == "GetObjectAttributes":
        return (Action.GET_OBJECT if call.version is None else Action.GET_OBJECT_VERSION,)
    headers = call.headers
    if call.operation not in _UPLOADS:
        return ()
    also = [action for header, action in _BY_HEADER.items() if header in headers]
    if call.user.iam is not None and shares_by_acl(headers):
        also.append(Action.PUT_OBJECT_ACL)
    return tuple(also)


def shares_by_acl(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a new object or bucket is opened to others. Clients such as rclone send the ACL `private` unasked."""
    canned = headers.get(X_ACL, b"private")
    return not canned.startswith((b"private", b"bucket-owner-")) or any(name in headers for name in GRANT_HEADERS)


async def check_initial_settings(store: ObjectStore, call: Call) -> None:
    """An IAM user or role needs the rights to the ACL and the object lock that CreateBucket asks for. Raises Refused."""
    actions = [Action.PUT_BUCKET_ACL] if shares_by_acl(call.headers) else []
    if call.headers.get(b"x-amz-bucket-object-lock-enabled", b"").lower() == b"true":
        actions += [Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION, Action.PUT_BUCKET_VERSIONING]
    for action in actions:
        with suppress(NoSuchContainer):
            await authorize(store, call.who, action, call.account, call.bucket)


async def may_bypass(store: ObjectStore, call: Call, key: bytes) -> bool:
    """Whether a request gets around the mode GOVERNANCE: it must ask for that, and its caller have the right."""
    if call.headers.get(BYPASS, b"").lower() != b"true":
        return False
    try:
        await authorize(store, call.who, Action.BYPASS_GOVERNANCE_RETENTION, call.account, call.bucket, key)
    except Refused:
        return False
    return True


class BucketAccess:
    """Finds buckets for those who may use them."""

    def __init__(self, store: ObjectStore, registry: BucketNames) -> None:
        self._store = store
        self._registry = registry

    async def admit(
        self,
        who: Who,
        action: Action,
        bucket: bytes,
        key: bytes = b"",
        prefix: bytes | None = b"",
        version: str | None = None,
    ) -> ContainerSettings:
        """The settings of the bucket, which say whose it is, for somebody who may do this there (to `key` or `prefix`).

        Raises S3's NoSuchBucket and AccessDenied; AccountDeleted; Unavailable.
        """
        user = who.user
        try:
            if user is not None:
                try:
                    return await authorize(self._store, who, action, user.account, bucket, key, prefix, version)
                except (NoSuchContainer, NoSuchAccount):
                    pass
                except Refused as refused:
                    if (user.iam is None and not user.guest) or not refused.missing:  # another project may allow more
                        raise
            owner = await self._registry.owner(bucket)
            if owner is None or (user is not None and owner == user.account):
                raise _no_such_bucket(bucket)
            return await authorize(self._store, who, action, owner, bucket, key, prefix, version)
        except NoSuchContainer:
            raise _no_such_bucket(bucket) from None
        except Refused as refused:
            raise S3Error("AccessDenied") from refused

    async def check_owner(self, expected: bytes | None, user: User, account: str) -> None:
        """Raises AccessDenied unless a bucket of this account has the owner that a header expects (None: any).

        The owner is a project. Each of its users sees his own id as the owner's, so any of these ids is right, whoever asks.
        """
        if expected is None:
            return
        name = expected.decode("latin-1")
        project = account.removeprefix("AUTH_")
        if name in (owner_of(user, account)[0], account, project) or name in await UserStore(self._store).ids(project):
            return
        raise S3Error("AccessDenied", "The bucket's owner is not the one that the request expects.")


def _no_such_bucket(bucket: bytes) -> S3Error:
    return S3Error("NoSuchBucket", fields=(("BucketName", bucket.decode()),))


async def check_segments(store: ObjectStore, call: Call, account: str, info: ObjectInfo) -> None:
    """Raises AccessDenied unless the caller may read all that an object of `account` is made of."""
    try:
        await check_parts(store, call.who, account, info)
    except (Refused, TooDeep) as error:
        raise S3Error("AccessDenied") from error
