"""A container's settings: what its metadata says that operations depend on, as one typed value.

Problem: who may read a container, which web pages may use it, which keys sign its URLs: each request depends on some of it,
and each used to look for it in the container's metadata by itself, with a read of its own.

Idea: the metadata is parsed where a container is read (`parse`), and kept in the cache of containers that every request
looks into anyway (`Containers.settings`). A feature adds a field here, and every operation of both dialects has it. A
container without settings has the defaults, and costs nothing.

What only shows settings to a client (GetBucketAcl, HEAD of a container) reads the metadata itself: a client must see what
it has just set, whichever proxy it asks.

Invariants: pure; every metadata parses, and what is damaged gives no rights; the defaults let nobody in but the owner.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import unquote, unquote_to_bytes

from proxy.store.bucket_settings.cors import Rules, rules_of
from proxy.store.bucket_settings.grants import ACL, CREATOR, Grants, unpack_grants, without_groups
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, unpack
from proxy.store.bucket_settings.lifecycle import Rules as LifecycleRules
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK, RETENTION, BucketLock, unpack_bucket_lock
from proxy.store.bucket_settings.quota_limits import CONTAINER_QUOTA, Quota, quota_of
from proxy.store.bucket_settings.quoted_etags import quotes_etags
from proxy.store.bucket_settings.site_rules import REPLICATION, Link
from proxy.store.bucket_settings.site_rules import unpack as unpack_replication
from proxy.store.bucket_settings.websites import WEBSITE as WEBSITE
from proxy.store.bucket_settings.websites import StaticWeb, static_web_of, website_of
from proxy.store.envelope import ENCRYPTION, BucketEncryption, unpack_bucket_encryption
from proxy.store.model import ContainerInfo, Metadata, ObjectInfo
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy, unpack_policy
from proxy.store.version_names import parse_id

READ_ACL: Final = "sys:read-acl"
WRITE_ACL: Final = "sys:write-acl"
PUBLIC_ACCESS_BLOCK: Final = "sys:public-access-block"
"""Four flags of 0 or 1, in the order that S3's documentation has. The first keeps new public ACLs from being set, the
second takes the effect from those that are. The third and the fourth do the same to public policies."""
POLICY: Final = "sys:policy"
"""The bucket policy, as the client wrote it."""
OWNERSHIP: Final = "sys:object-ownership"
OWNER_ENFORCED: Final = "BucketOwnerEnforced"
OWNER_PREFERRED: Final = "BucketOwnerPreferred"
OBJECT_WRITER: Final = "ObjectWriter"
VERSIONING: Final = "sys:versioning"
"""ENABLED or SUSPENDED; without it no versions were ever kept."""
ENABLED: Final = "Enabled"
SUSPENDED: Final = "Suspended"
SWIFT_VERSIONING: Final = "sys:swift-versioning"
"""ENABLED once a Swift client has enabled versioning. SUSPENDED: one has turned it off while it had never been on."""
ARCHIVE: Final = "sys:archive"
"""STACK or HISTORY, a space, and the percent-encoded name of the container that gets what is replaced (see archives)."""
STACK: Final = "stack"
HISTORY: Final = "history"
SOURCE: Final = "sys:source"
"""The old server that missing objects are read from, encrypted. No request can set it."""
MIGRATED: Final = "sys:migrated"
"""It had a source once. What clients deleted meanwhile is forgotten, so nothing may be imported any more."""
LAST_IMPORT: Final = "sys:last-import"
"""When an import last ran, in microseconds (see expired_copies)."""
CONVERSION: Final = "sys:conversion"
"""The id of the conversion that gave it its storage policy (proxy.conversion.progress)."""
REPOSITORY: Final = "sys:repository"
"""The id of the managed database whose backups it holds. No request can set it. Only in clusters of data format 4."""
LOGGING: Final = "sys:logging"
NOTIFICATIONS: Final = "sys:notifications"
TEMP_URL_KEYS: Final = ("meta:temp-url-key", "meta:temp-url-key-2")


class Archive(NamedTuple):
    """Swift's older versioning, as a container has it set."""

    mode: str
    """STACK: a DELETE through Swift brings the previous version back. HISTORY: it archives, as a PUT does."""
    container: bytes


@dataclass(frozen=True, slots=True)
class ContainerSettings:
    account: str
    container: bytes = b""
    """b"": the account itself, which has none of these."""
    created: int = 0
    """When the container was created (a timestamp); 0 where that is not known."""
    changed: int = 0
    """When its metadata last changed; 0 if it never has."""
    read_acl: str = ""
    write_acl: str = ""
    """As `proxy.access.container_acl` has them, without what the public access block takes out."""
    cors: Rules = ()
    """Which web pages may use it from a browser."""
    temp_url_keys: tuple[bytes, ...] = ()
    lifecycle: LifecycleRules = ()
    policy: str = ""
    """The bucket policy, which `proxy.access.bucket_policy` compiles once for each text."""
    restrict_public_policy: bool = False
    """A public policy lets in nobody from outside of the project."""
    grants: Grants = ()
    """S3's ACL, as far as it is in force."""
    creator: str = ""
    """Id and name of the S3 user who made it."""
    ownership: str = ""
    """Who owns objects that others write: OWNER_ENFORCED, OWNER_PREFERRED or OBJECT_WRITER, as which an empty one counts."""
    blocks_public_acls: bool = False
    """No ACL may be set that lets everybody in."""
    ignores_public_acls: bool = False
    """Those that there are have no effect."""
    object_lock: BucketLock | None = None
    """Versions can be locked; None: they can't."""
    versioning: str = ""
    """ENABLED: what is written becomes a version of its own. SUSPENDED: versions that there are stay."""
    encryption: BucketEncryption | None = None
    """None: objects are encrypted only if their writer asks for it."""
    source: str = ""
    migrated: bool = False
    """See SOURCE and MIGRATED."""
    quota: Quota | None = None
    website: str = ""
    logging: str = ""
    notifications: str = ""
    """These three are S3's configurations, validated and as JSON (proxy.s3.buckets.shapes)."""
    storage_policy: StoragePolicy | None = None
    """The policy for new objects that name no storage class; None: the ring's replicas."""
    conversion: str = ""
    """See CONVERSION. If there is one, older objects are to have that policy too."""
    archive: Archive | None = None
    """Where overwritten and deleted objects are copied to. A container that keeps versions has none."""
    keeps_expired: bool = False
    """A version whose time is over only stops being the current one, as in Swift (see unlinking)."""
    static_web: StaticWeb | None = None
    """The pages that the Swift dialect serves. They share the index and the error page with `website`."""
    quoted_etags: bool | None = None
    """None: as the account has it."""
    links: tuple[Link, ...] = ()
    """Where its objects are replicated to."""
    repository: str = ""
    """See REPOSITORY."""


def parse(account: str, container: bytes, info: ContainerInfo) -> ContainerSettings:
    """The settings that a container's metadata makes."""
    metadata = info.metadata
    if not metadata:
        return ContainerSettings(account, container, info.timestamp, info.meta_timestamp)
    return ContainerSettings(
        account,
        container,
        info.timestamp,
        info.meta_timestamp,
        acl_of(metadata, READ_ACL),
        acl_of(metadata, WRITE_ACL),
        rules_of(metadata),
        signing_keys(metadata),
        lifecycle=unpack(metadata[LIFECYCLE]) if LIFECYCLE in metadata else (),
        policy=metadata.get(POLICY, ""),
        restrict_public_policy=metadata.get(PUBLIC_ACCESS_BLOCK, "")[3:4] == "1",
        object_lock=unpack_bucket_lock(metadata[OBJECT_LOCK]) if OBJECT_LOCK in metadata else None,
        versioning=versioning_of(metadata),
        source=metadata.get(SOURCE, ""),
        migrated=MIGRATED in metadata,
        encryption=unpack_bucket_encryption(metadata[ENCRYPTION]) if ENCRYPTION in metadata else None,
        creator=metadata.get(CREATOR, ""),
        ownership=metadata.get(OWNERSHIP, ""),
        grants=_grants(metadata),
        quota=quota_of(metadata, CONTAINER_QUOTA),
        website=website_of(metadata),
        static_web=static_web_of(metadata),
        quoted_etags=quotes_etags(metadata),
        logging=metadata.get(LOGGING, ""),
        notifications=metadata.get(NOTIFICATIONS, ""),
        storage_policy=unpack_policy(metadata[STORAGE_POLICY]) if STORAGE_POLICY in metadata else None,
        archive=archive_of(metadata),
        links=unpack_replication(metadata.get(REPLICATION, "")).links,
        keeps_expired=metadata.get(SWIFT_VERSIONING) == ENABLED,
        conversion=metadata.get(CONVERSION, ""),
        repository=metadata.get(REPOSITORY, ""),
        blocks_public_acls=metadata.get(PUBLIC_ACCESS_BLOCK, "")[:1] == "1",
        ignores_public_acls=metadata.get(PUBLIC_ACCESS_BLOCK, "")[1:2] == "1",
    )


def versioning_of(metadata: Metadata) -> str:
    """The state of versioning that is in force. Object lock implies ENABLED, even if a request to suspend raced with it."""
    return ENABLED if OBJECT_LOCK in metadata else metadata.get(VERSIONING, "")


def archive_of(metadata: Metadata) -> Archive | None:
    """The archive that is in force. Versioning comes first, if a request for it has raced with this setting."""
    if ARCHIVE not in metadata or versioning_of(metadata):
        return None
    mode, _, location = metadata[ARCHIVE].partition(" ")
    container = unquote_to_bytes(location).partition(b"/")[0]
    return Archive(mode, container) if container and b"\x00" not in container else None


def missed_setting(before: ContainerSettings, now: ContainerSettings, written: ObjectInfo, *, deletion: bool) -> str:
    """The setting that changed during a write and that the write does not obey; "" if there is none.

    A manifest has the encryption of its parts, which was decided when they were stored. Inline data has none.
    """
    if now == before:
        return ""
    if (now.versioning == ENABLED) != bool(parse_id(written.version)):
        return "versioning"
    if deletion:
        return ""
    has_bytes = written.manifest is None or any(segment.data for segment in written.manifest.segments)
    if now.encryption is not None and now.encryption != before.encryption and has_bytes:
        return "default encryption"
    lock = now.object_lock
    if lock is not None and lock.mode and (lock != before.object_lock or RETENTION not in written.metadata):
        return "default retention"
    return ""


def _grants(metadata: Metadata) -> Grants:
    text = metadata.get(ACL)
    if not text or metadata.get(OWNERSHIP) == OWNER_ENFORCED:
        return ()
    grants = unpack_grants(text)
    return without_groups(grants) if metadata.get(PUBLIC_ACCESS_BLOCK, "")[1:2] == "1" else grants


def acl_of(metadata: Metadata, name: str) -> str:
    """The ACL that is in force, out of a container's metadata."""
    acl = metadata.get(name, "")
    if acl and metadata.get(PUBLIC_ACCESS_BLOCK, "")[1:2] == "1":
        return ",".join(element for element in acl.split(",") if not is_public(element))
    return acl


def is_public(element: str) -> bool:
    """Whether an element of an ACL is about everybody: by referrer, or any user."""
    return element.startswith(".r") or unquote(element) in ("*:*", ".rlistings")


def signing_keys(metadata: Metadata) -> tuple[bytes, ...]:
    """The keys that sign URLs, out of an account's or a container's metadata."""
    return tuple(metadata[name].encode("utf-8", "surrogateescape") for name in TEMP_URL_KEYS if metadata.get(name))
