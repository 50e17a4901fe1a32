"""The object model that both dialects speak: accounts, containers, objects; queries, conditions, errors.

Problem: S3 and Swift are two spellings of nearly one thing. If each had its own rules for what an object is, what one
wrote the other could not read.

Idea: one vocabulary, below both and free of HTTP. A bucket is a container. Metadata is one map of str to str with
reserved first letters, which each dialect translates at its edge:

    content-type, content-encoding, content-language, content-disposition, cache-control, expires, x-robots-tag
                      the standard headers, under their own lower-case names
    meta:NAME         user metadata (x-amz-meta-NAME, X-Object-Meta-NAME, X-Container-Meta-NAME), NAME in lower case
    checksum:ALGO     base64 of a whole-object checksum (crc32, crc32c, crc64nvme, sha1, sha256);
                      checksum:type is FULL_OBJECT or COMPOSITE
    delete-at         seconds since 1970, for the expirer
    dlo               container/prefix of a dynamic large object
    sys:deleted       of an account: when it was deleted, in microseconds since 1970, for the reaper
    sys:NAME          anything else that one dialect must remember and the other may ignore

Invariants:
- Names are UTF-8 bytes here, decoded text nowhere: what a client stores is what it gets back.
- Sizes are in bytes, times are microseconds since 1970 (or a timestamp where the name says so).
- Errors are about the model (`NoSuchContainer`), never about HTTP; each dialect maps them in one place.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple, Protocol, TypeAlias, cast

from proxy.store.envelope import Ciphertext, Encryption, Envelope, Mode
from proxy.store.policies.policy import REPLICATED, Storage, StoragePolicy
from storage_node.timestamp import microseconds

Metadata: TypeAlias = Mapping[str, str]

ACCOUNT_NAME_BYTES_MAX = 256
CONTAINER_NAME_BYTES_MAX = 256
OBJECT_NAME_BYTES_MAX = 1024
OBJECT_SIZE_BYTES_MAX = 5 * 1024**3
"""The size of one PUT or one part. Larger objects are manifests."""
LIST_LIMIT_MAX = 10_000
MARKER_TYPE = "\x00deleted"
"""The content type of a delete marker. No client can send it."""
MODIFIED = "sys:modified"
"""The timestamp that Last-Modified shows, where only tags, ACLs or locks have changed since."""
IMPORTED = "sys:imported"
"""In the metadata of a version that came from another server: the timestamp at which it was written there."""
SYMLINK = "sys:symlink"
"""Where a symbolic link leads (proxy.store.reads.symlinks). Only in clusters of data format 3."""
MANIFEST_ETAG = "sys:manifest-etag"
"""The MD5 of a static large object's list of segments as Swift shows it. Only in clusters of data format 3."""
TAGGING = "sys:tagging"
REDIRECT = "sys:website-redirect-location"
"""S3's tags as a query string, and where a website redirects the object to."""
UNLINKED = "unlinked"
"""The ETag of a delete marker that was given its `Conditions.position`. Swift's clients are not shown such a marker."""
NO_METADATA: Metadata = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Consistency:
    """How sure an answer is: what the header says when a majority of primaries could not be asked."""

    degraded: bool = False
    """True: handoffs took the write, or fewer than a majority of primaries answered the read."""


CERTAIN = Consistency()
DEGRADED = Consistency(degraded=True)


@dataclass(frozen=True, slots=True)
class AccountInfo:
    timestamp: int
    container_count: int
    object_count: int
    size_bytes: int
    """The size of all objects, and of the parts of unfinished multipart uploads."""
    metadata: Metadata
    consistency: Consistency = CERTAIN
    upload_count: int = 0
    """Unfinished multipart uploads."""
    upload_bytes: int = 0
    """What their parts hold: a part of `size_bytes`."""
    digest: bytes = field(default=b"", compare=False)
    """Changes with any row of its listing."""


@dataclass(frozen=True, slots=True)
class ContainerInfo:
    timestamp: int
    """When it was created."""
    object_count: int
    size_bytes: int
    metadata: Metadata
    consistency: Consistency = CERTAIN
    meta_timestamp: int = 0
    """When its metadata last changed, if it has."""

    @property
    def modified_us(self) -> int:
        """When it was created or its metadata last changed, microseconds since 1970."""
        return microseconds(max(self.timestamp, self.meta_timestamp))


@dataclass(slots=True)
class ObjectInfo:
    """What HEAD says of an object. Never changed, but not frozen: that costs eight times as much to make."""

    timestamp: int
    """The timestamp of its data. Last-Modified and X-Timestamp show `modified_us`."""
    meta_timestamp: int
    size_bytes: int
    """The size of what GET gives: for a manifest the sum of its segments."""
    etag: str
    """MD5 in hex; "…-N" for a multipart upload; for an SLO the MD5 of its segments' etags."""
    content_type: str
    metadata: Metadata
    manifest: Manifest | None = None
    consistency: Consistency = CERTAIN
    container_timestamp: int = 0
    """When the container was created that it was written to; 0 where its writer did not say."""
    version: str = ""
    """What clients call this version; empty in a container that never kept any."""
    envelope: Envelope | None = None
    """How it is encrypted; None: it is not."""
    storage: Storage = REPLICATED
    """Its storage policy and class, and its body if that is stored apart."""

    @property
    def delete_marker(self) -> bool:
        """Whether this version stands for a deletion, and so has no data."""
        return self.content_type == MARKER_TYPE

    @property
    def customer_envelope(self) -> Envelope | None:
        """The envelope, if the key is a customer's (SSE-C)."""
        return self.envelope if self.envelope is not None and self.envelope.encryption.mode is Mode.CUSTOMER else None

    @property
    def changed_timestamp(self) -> int:
        """The time when its metadata was replaced, not counting tags, ACLs and locks; 0: never."""
        changed = int(self.metadata.get(MODIFIED, self.meta_timestamp))
        return changed if changed > self.timestamp else 0

    @property
    def modified_timestamp(self) -> int:
        """The time when data or metadata last changed; for an imported version, when the old server stored it."""
        if IMPORTED in self.metadata:
            return int(self.metadata[IMPORTED])
        return self.timestamp if self.meta_timestamp <= self.timestamp else self.changed_timestamp or self.timestamp

    @property
    def modified_us(self) -> int:
        """The time of modification, in microseconds since 1970."""
        return microseconds(self.modified_timestamp)


class SegmentDetails(NamedTuple):
    """What a segment's object was when a static large object was made of it. Swift shows it in the manifest."""

    object_bytes: int
    content_type: str
    modified_s: int
    static_large: bool
    """It has a manifest itself."""


@dataclass(frozen=True, slots=True)
class Segment:
    """One piece of a manifest: a whole object, a range of it, or inline data."""

    account: str
    container: bytes
    name: bytes
    size_bytes: int
    """The size of what this segment contributes (the range's length if there is a range)."""
    etag: str
    start: int = 0
    """First byte of the object that belongs to it."""
    whole: bool = True
    details: SegmentDetails | None = None
    """None for inline data, for the parts of an upload, and in manifests of release 0.2."""
    data: bytes = b""
    """Inline data. Such a segment names no object. Only in clusters of data format 3."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """An object made of other objects: an S3 multipart upload (owned), or a Swift SLO (not owned)."""

    segments: tuple[Segment, ...]
    owned: bool
    """The segments belong to this object alone and go when it goes."""

    @property
    def stored_segments(self) -> list[Segment]:
        """The segments that name objects: all but inline data."""
        return [segment for segment in self.segments if not segment.data]


@dataclass(frozen=True, slots=True)
class ListQuery:
    """Which names, in which order. All names are bytes; the listing is in the order of their bytes."""

    prefix: bytes = b""
    delimiter: bytes = b""
    marker: bytes = b""
    """Begin after this name (exclusive); with `reverse`, below it. b"" is no bound."""
    end_marker: bytes = b""
    """End before this name (exclusive). b"" is no bound."""
    limit: int = LIST_LIMIT_MAX
    reverse: bool = False


class ListedObject(NamedTuple):
    """One object's line in a container's listing.

    A tuple, since a page makes a thousand: a frozen class costs five times it.
    """

    name: bytes
    timestamp: int
    """The timestamp of the last change of data or metadata."""
    size_bytes: int
    etag: str
    content_type: str
    checksum_algorithm: str = ""
    """"CRC32" and so on where the writer gave one; S3 listings show it."""
    storage_class: str = ""
    """Empty for STANDARD."""
    metadata: Metadata = NO_METADATA
    """The few items of the object's metadata that listings show: SYMLINK and MANIFEST_ETAG."""


@dataclass(frozen=True, slots=True)
class ListedContainer:
    """One container's line in an account's listing."""

    name: bytes
    timestamp: int
    """The timestamp of its creation."""
    object_count: int
    size_bytes: int
    policy: StoragePolicy | None = None
    """Like the totals, it follows a change after a moment."""


@dataclass(frozen=True, slots=True)
class ListedPrefix:
    """Names that were rolled up at the delimiter."""

    prefix: bytes


@dataclass(frozen=True, slots=True)
class ObjectListing:
    """A page of a container."""

    container: ContainerInfo
    items: Sequence[ListedObject | ListedPrefix]
    truncated: bool
    next_marker: bytes
    """The marker that continues behind the last item: its name, or for a prefix one that skips all it covers."""


@dataclass(frozen=True, slots=True)
class ContainerListing:
    """A page of an account."""

    account: AccountInfo
    items: tuple[ListedContainer | ListedPrefix, ...]
    truncated: bool


class Provenance(NamedTuple):
    """The origin of something that was replicated between sites (proxy.store.replica_marks)."""

    timestamp: int
    """When it was written at its origin."""
    path: tuple[str, ...] = ()
    """The ids of the buckets that it has passed, the origin first."""


@dataclass(frozen=True, slots=True)
class Conditions:
    """Preconditions of a read or write, as RFC 9110 section 13 has them. Etags without quotes; ("*",) is any."""

    if_match: tuple[str, ...] = ()
    if_none_match: tuple[str, ...] = ()
    if_modified_since_us: int | None = None
    if_unmodified_since_us: int | None = None
    if_state: tuple[int, int] | None = None
    """Only while the object's timestamps, of its data and its metadata, are these."""
    imported: int | None = None
    """A copy from another server (see imported): the timestamp that names its version, or 0 without versions."""
    if_size_bytes: int | None = None
    if_modified_at_us: int | None = None
    """Only while the object has this size, and was last modified in this second."""
    if_delete_at_s: float | None = None
    """Only while the object expires at this time; 0: while it does not expire."""
    reached_s: int = 0
    """A time that a majority of the machines has reached. To the conditions, what expired by then is missing."""
    imported_time: int = 0
    """The Last-Modified of an object imported without versions, until a client changes it."""
    position: int = 0
    """The timestamp that is to name the new version, also while versioning is suspended. No version may have it yet."""
    if_null_state: tuple[int, int] | None = None
    """With `position`: only while the null version has these timestamps, though another version covers it."""
    keep: Callable[[], Awaitable[Conditions]] | None = None
    """Archives what the write would replace, and returns the conditions that pin that state (see archives)."""
    archived: bool = False
    """The writer has seen to the container's archive, if there is one."""
    replica: tuple[Provenance, Provenance] | None = None
    """A write from another site, with the provenance of its data and of its description. `imported` names its version."""
    if_written_before: int = 0
    """Only while the object, if there is one, was first written before this timestamp, at whichever site."""
    refill_permit: int = 0
    """Only if the replica was not deleted here after this timestamp (proxy.store.sites.refills)."""

    def __bool__(self) -> bool:
        return self is not NO_CONDITIONS and bool(
            self.if_match
            or self.if_none_match
            or self.if_modified_since_us is not None
            or self.if_unmodified_since_us is not None
            or self.if_state is not None
            or self.if_size_bytes is not None
            or self.if_modified_at_us is not None
            or self.imported is not None
            or self.position
            or self.keep is not None
            or self.archived
            or self.if_written_before
            or self.if_delete_at_s is not None
        )


NO_CONDITIONS = Conditions()


class BodySource(Protocol):
    """The source of an object's bytes."""

    @property
    def length(self) -> int | None:
        """Bytes to come, if that is known beforehand."""

    async def read(self) -> bytes:
        """The next piece; b"" at the end.

        Whatever it raises (a bad digest found at the end, a client that went away) aborts the write with nothing stored.
        """


class SocketBody(Protocol):
    """A `BodySource` that a thread can read between calls of `read`, without the event loop."""

    def try_read(self) -> bytes | None:
        """The next piece. None: wait for `fileno`. b"": only `read` can go on, as at the end. Raises as `read`."""

    def fileno(self) -> int:
        """The socket that the bytes come from."""


def as_socket_body(body: object) -> SocketBody | None:
    """`body` if it is one. `isinstance` with a protocol would take as long as reading a piece."""
    return cast("SocketBody", body) if hasattr(body, "try_read") else None


class ObjectStream(Protocol):
    """An object's bytes on their way to a client (a `ResponseStream`)."""

    async def read(self) -> bytes | memoryview:
        """The next piece, verified against its checksum; empty at the end."""

    async def aclose(self) -> None:
        """Let go of what it holds."""


@dataclass(frozen=True, slots=True)
class PutObjectRequest:
    """Everything of a PUT but its bytes."""

    content_type: str = "application/octet-stream"
    metadata: Metadata = field(default_factory=dict)
    conditions: Conditions = NO_CONDITIONS
    expected_md5: bytes | None = None
    """Content-MD5 or Swift's ETag header, 16 bytes: `BadDigest` where the body's differs."""
    late_metadata: Callable[[], Metadata] | None = None
    """Called after the body's end: what only the body tells (checksums in trailers)."""
    encryption: Encryption | None = None
    """None: by the container's default, or the cluster's. For a manifest: how the parts are encrypted, without a default."""
    envelope: Envelope | None = None
    """Instead of `encryption`, for an upload's marker and manifest: stored as it is, and nothing is encrypted."""
    confirm: Callable[[], Awaitable[None]] | None = None
    """A manifest's check, awaited while the object is locked for the write. If it raises, nothing is stored."""
    storage: Storage | None = None
    """The policy and class to store it under; None: the container's policy."""
    ciphertext: Ciphertext | None = None
    """The body is encrypted already, and is stored as it is. `expected_md5` is that of the ciphertext."""
    exempt: bool = False
    """The cluster's default encryption does not apply: the body is sealed otherwise, or is nobody's data."""


# ---------------------------------------------------------------------------------------------------------------- errors


class StoreError(Exception):
    """Something the object model could not do. The message is fit for a client."""


class NoSuchAccount(StoreError):
    """The account does not exist."""


class AccountDeleted(NoSuchAccount):
    """The account was deleted, and what was in it is about to be removed: till then it can't be made again."""


class NoSuchContainer(StoreError):
    """The container does not exist."""


class NoSuchObject(StoreError):
    """The object does not exist."""

    def __init__(self, message: str = "", deleted_timestamp: int = 0) -> None:
        super().__init__(message)
        self.deleted_timestamp = deleted_timestamp


class NoSuchVersion(NoSuchObject):
    """The object has no version of that id."""


class DeleteMarker(NoSuchObject):
    """The version that was asked for, or the newest, is a delete marker."""

    def __init__(self, info: ObjectInfo, by_id: bool = False) -> None:
        super().__init__("the object was deleted", info.timestamp)
        self.info = info
        self.by_id = by_id
        """It was asked for by its id."""


class ObjectLocked(StoreError):
    """The version may not be deleted yet, or its retention not be shortened."""


class ContainerExists(StoreError):
    """Someone else holds the name."""


class ContainerNotEmpty(StoreError):
    """The container still has objects, so it can't be deleted."""


class PreconditionFailed(StoreError):
    """A condition of the request does not hold (412; for a racing conditional write 409 in S3)."""

    def __init__(self, message: str, condition: str, racing: bool = False) -> None:
        super().__init__(message)
        self.condition = condition
        """The header's name: "If-Match", "If-None-Match", …"""
        self.racing = racing
        """Another conditional write of the same object was under way."""


class Superseded(StoreError):
    """An import would undo what a client has done (409)."""


class NotModified(StoreError):
    """A conditional read of something that did not change (304)."""

    def __init__(self, info: ObjectInfo) -> None:
        super().__init__("not modified")
        self.info = info


class BadDigest(StoreError):
    """The body's MD5 is not the one that the client announced."""


class EntityTooLarge(StoreError):
    """The body is longer than an object may be."""


class QuotaExceeded(StoreError):
    """The write would pass a quota (413 in Swift, 403 in S3)."""

    def __init__(self, message: str = "", *, of_policy: bool = False) -> None:
        super().__init__(message)
        self.of_policy = of_policy
        """It is the project's quota for one storage policy."""


class NoSuchPolicy(StoreError):
    """The caller names a storage policy or a storage class that the cluster does not have (400)."""


class PolicyRefused(StoreError):
    """The operator asks for a change of the storage policies that can't be made."""


class NameInvalid(StoreError):
    """A name that is too long, empty where it must not be, or holds what it must not."""


class InsufficientStorage(StoreError):
    """Too many devices are full (507 in Swift, 503 in S3)."""


class NoRoomToArchive(InsufficientStorage):
    """A deletion in a container with an archive is a copy, which full devices refuse. The owner has to delete otherwise."""

    def __init__(self) -> None:
        super().__init__(
            "The storage is full, and a deletion here copies an object to or from the archive. Delete objects in the "
            "archive container, or turn archiving off first."
        )


class Unavailable(StoreError):
    """Too few devices answered in time. The write may or may not have been done: retry (503)."""


class SourceUnavailable(Unavailable):
    """The old server of a container that is being migrated is needed, and gives no usable answer (503)."""


class Overwritten(Unavailable):
    """The version that was looked up is gone from its devices: look the object up again (503 if that never ends)."""


class KeysUnavailable(Unavailable):
    """The keyring can't be opened, or lacks an object's key. The operator has to act (503)."""


class Undecryptable(StoreError):
    """Stored bytes have good checksums and fail authentication: somebody altered them (500)."""


class EncryptionRefused(StoreError):
    """The caller asks for a key or an encryption that can't be used (400)."""


class CustomerKeyRequired(EncryptionRefused):
    """The object has a customer's key, and the request has none."""

    def __init__(self, info: ObjectInfo) -> None:
        super().__init__("The object is encrypted with a customer-provided key (SSE-C): use S3 and send that key.")
        self.info = info


class CustomerKeysBlocked(EncryptionRefused):
    """The container takes no objects with a customer's key (403)."""


class KeyNotFound(EncryptionRefused):
    """The key service has no key of that name, or not for this account."""

    def __init__(self, name: str) -> None:
        super().__init__(f"There is no key {name!r}. Name another, or create it with `ringstead key create`.")


class KeyDisabled(EncryptionRefused):
    """The operator has disabled the key."""


class BrokenLink(StoreError):
    """A chain of symbolic links is too long, or a static link's target has changed (409)."""

    def __init__(self, message: str, path: str = "") -> None:
        super().__init__(message)
        self.path = path
        """The target that does not match, as a path of the Swift API."""


class SegmentMissing(StoreError):
    """A manifest names a segment that is gone or has changed (409)."""


class SegmentRefused(SegmentMissing):
    """A segment is a symbolic link to an object that the reader may not read (409 in Swift, 403 in S3)."""
