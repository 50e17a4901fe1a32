"""Which of MinIO's actions decide the requests that need one of ours.

Source: the handlers in MinIO's cmd/, and `ActionSet.Match` in its policy package.

Invariant: pure. An action that is in no table is allowed only by `s3:*` on whole buckets.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from proxy.access.conditions import Patterns
from ringstead.commands.imports.iam.export import Statement


class Scope(Enum):
    """What MinIO compares a statement's resources with."""

    ACCOUNT = auto()
    BUCKET = auto()
    OBJECT = auto()
    BUCKET_OF_OBJECT = auto()


class Source(NamedTuple):
    """MinIO's actions behind one of ours. An Allow of any of them allows ours, and a Deny of any denies it."""

    scope: Scope
    actions: tuple[str, ...]
    only_denying: tuple[str, ...] = ()


def _same(scope: Scope, names: str) -> dict[str, Source]:
    return {name: Source(scope, (name,)) for name in names.split()}


def _each(source: Source, names: str) -> dict[str, Source]:
    return dict.fromkeys(names.split(), source)


SOURCES: Final[Mapping[str, Source]] = {
    **_same(Scope.ACCOUNT, "ListAllMyBuckets"),
    **_same(
        Scope.BUCKET,
        "CreateBucket DeleteBucket GetBucketLocation ListBucket ListBucketMultipartUploads GetBucketPolicy "
        "PutBucketPolicy DeleteBucketPolicy GetBucketPolicyStatus GetBucketNotification PutBucketNotification "
        "GetBucketObjectLockConfiguration PutBucketObjectLockConfiguration GetBucketTagging PutBucketTagging "
        "GetBucketVersioning PutBucketVersioning GetEncryptionConfiguration PutEncryptionConfiguration "
        "GetLifecycleConfiguration PutLifecycleConfiguration GetReplicationConfiguration PutReplicationConfiguration",
    ),
    "ListBucketVersions": Source(Scope.BUCKET, ("ListBucketVersions", "ListBucket")),
    "GetBucketCORS": Source(Scope.BUCKET, ("GetBucketCors",)),
    "PutBucketCORS": Source(Scope.BUCKET, ("PutBucketCors",), ("DeleteBucketCors",)),
    "PutBucketAcl": Source(Scope.BUCKET, ("PutBucketPolicy",)),
    **_each(
        Source(Scope.BUCKET, ("GetBucketPolicy",)),
        "GetBucketAcl GetBucketWebsite GetAccelerateConfiguration GetBucketRequestPayment GetBucketLogging",
    ),
    # MinIO lacks these. Whoever must not share a bucket by its policy must not do so by them.
    **_each(
        Source(Scope.BUCKET, (), ("PutBucketPolicy",)),
        "PutBucketWebsite PutBucketLogging PutInventoryConfiguration PutBucketOwnershipControls PutBucketPublicAccessBlock",
    ),
    **_same(
        Scope.OBJECT,
        "GetObject PutObject DeleteObject AbortMultipartUpload ListMultipartUploadParts GetObjectTagging PutObjectTagging "
        "DeleteObjectTagging GetObjectAttributes GetObjectVersionAttributes GetObjectRetention PutObjectRetention "
        "GetObjectLegalHold PutObjectLegalHold BypassGovernanceRetention RestoreObject ReplicateObject ReplicateDelete "
        "ReplicateTags GetObjectVersionForReplication",
    ),
    "GetObjectVersion": Source(Scope.OBJECT, ("GetObject",)),
    "DeleteObjectVersion": Source(Scope.OBJECT, ("DeleteObject",), ("DeleteObjectVersion",)),
    **{
        f"{verb}ObjectVersionTagging": Source(Scope.OBJECT, (f"{verb}ObjectTagging",))
        for verb in ("Get", "Put", "Delete")
    },
    **_each(Source(Scope.BUCKET_OF_OBJECT, ("GetBucketPolicy",)), "GetObjectAcl GetObjectVersionAcl"),
    **_each(Source(Scope.BUCKET_OF_OBJECT, ("PutBucketPolicy",)), "PutObjectAcl PutObjectVersionAcl"),
}
_THEIRS: Final = frozenset(name for one in SOURCES.values() for name in (*one.actions, *one.only_denying))


@lru_cache(4096)
def covered(statement: Statement) -> frozenset[str]:
    """MinIO's S3 actions that a statement is about."""
    return _matching(statement.actions or ("*",)) - _matching(statement.not_actions)


def _matching(patterns: Sequence[str]) -> frozenset[str]:
    implied = ["s3:GetObject"] if "s3:GetObjectVersion" in patterns else []
    match = Patterns([*patterns, *implied]).match
    return frozenset(name for name in _THEIRS if match(f"s3:{name}"))


def our_actions(statement: Statement) -> dict[Scope, list[str]]:
    """The actions that say the same here."""
    theirs = covered(statement)
    found: dict[Scope, list[str]] = {}
    for name, source in SOURCES.items():
        if not theirs.isdisjoint(source.actions if statement.allows else source.actions + source.only_denying):
            found.setdefault(source.scope, []).append(f"s3:{name}")
    return found


def covers_all(statement: Statement) -> bool:
    """Whether a statement is about all of S3."""
    return covered(statement) == _THEIRS


def without_counterpart(statement: Statement) -> list[str]:
    """The actions that a statement names and that mean nothing here, such as MinIO's administration."""
    return [name for name in statement.actions if not _matching([name]) and name.removeprefix("s3:") not in SOURCES]
