"""What replication can do to a target bucket. `ringstead_target` and `plain_target` do it for the two kinds of server.

Invariant: no request bypasses a governance retention, shortens one, or releases a legal hold.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import ClassVar, Final, TypeAlias

from proxy.migration.history import SourceRow
from proxy.s3.request.replicas import PERMIT, REFILL, REPLICA_HEADER, TargetState
from proxy.sites.client import RemoteClient
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.headers import (
    description_headers,
    has_same_content_headers,
    headers_of_locks,
    locks_in,
    storage_headers,
)
from proxy.sites.plan import History, Item, came_from, headers_digest
from proxy.sites.segments import check_segments
from proxy.sites.transport import Reply
from proxy.sites.upload import Stored, Uploader, stored_by
from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.exemptions import OPEN_EXPIRED, exempt
from proxy.store.model import NO_METADATA, Metadata, ObjectInfo, ObjectLocked, Overwritten
from proxy.store.names import ObjectName
from proxy.store.reads.object_reads import OpenObject
from proxy.store.replica_marks import locks_of, stronger_locks
from proxy.store.sites.ledger import Copy
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, id_of, parse_id

Listed: TypeAlias = Mapping[str, SourceRow]
"""One key's rows, by version id."""
_RETENTION_LEFT_US_MIN: Final = 2_000_000
"""A retention that ends sooner could be over when it arrives, and would be refused."""


class Target(ABC):
    """One bucket of a remote, for one source. Asynchronous methods raise SiteError and StoreError."""

    _HEAD_HEADERS: ClassVar[Mapping[str, str]] = NO_METADATA

    def __init__(
        self, store: ObjectStore, source: ContainerSettings, client: RemoteClient, state: TargetState, link: Link
    ) -> None:
        self.link = link
        self.store = store
        self.source = source
        self.client = client
        self.state = state
        self.uploader = Uploader(store, client)

    @abstractmethod
    async def find(self, key: bytes, send: Sequence[Item], history: History) -> tuple[list[Copy], str]:
        """The copies that the first of these items have already, and the ETag of the current object there."""

    @abstractmethod
    async def send(self, key: bytes, item: Item, current_etag: str) -> Copy:
        """Store a version or a delete marker. The copy needs an update if `updated` is 0."""

    @abstractmethod
    async def update(self, key: bytes, item: Item, copy: Copy) -> bool:
        """Give a copy the tags and locks of its version; False if the target does not have that copy."""

    @abstractmethod
    async def cover(self, key: bytes, copy: Copy) -> None:
        """Delete the current object there without a version id, unless a client has replaced this copy."""

    @abstractmethod
    def ids_of(self, copy: Copy) -> Sequence[str]:
        """A copy's version ids there, the newest last."""

    def key_obstacle(self, key: bytes) -> str:
        """Why no request may name this key there; empty if one may."""
        return ""

    def expected(self, key: bytes, items: list[Item]) -> list[Item]:
        """Return those of a key's wanted versions that can be found at the target once they are copied."""
        return items

    def lists(self, copy: Copy, listed: Listed) -> bool:
        """Whether a listing shows a copy. If it does not, `has` decides."""
        row = listed.get(self.ids_of(copy)[-1])
        return row is not None and (row.version_id != NULL or row.etag == copy.remote_etag)

    async def has(self, key: bytes, item: Item, copy: Copy) -> bool:
        """Whether a copy is there now. A listing may be older than the copy, and MinIO does not list every key."""
        return await self._has_as(key, self.ids_of(copy)[-1], item, copy)

    async def _has_as(self, key: bytes, version_id: str, item: Item, copy: Copy) -> bool:
        reply = await self.head(key, version_id)
        if reply is None or version_id != NULL:
            return reply is not None
        if reply.status != 200:
            return item.info.delete_marker
        is_same_write = reply.headers.get(REPLICA_HEADER.decode(), "").startswith(id_of(item.written))
        return is_same_write or stored_by(reply).etag in (item.info.etag, copy.remote_etag)

    async def ask_permit(self, key: bytes, item: Item) -> int:
        """The permit to send back a version that came from there, or 0 while a rule there replicates its deletion."""
        permit = await self._permit(key, item)
        if permit is None:
            raise SiteError("the remote runs an older Ringstead, which can't take its own versions back; upgrade it")
        return permit

    async def is_deleting(self, key: bytes, item: Item) -> bool:
        """Whether a rule there has yet to replicate the deletion of this version. Only Ringstead can tell.

        That does not count for a version that is locked here: the deletion would be refused, and leave it without a copy.
        """
        if not self.state.id or self._forbids_deletion(item.info.metadata):
            return False
        return await self._permit(key, item) == 0

    async def _permit(self, key: bytes, item: Item) -> int | None:
        """Ask for a version's permit. Returns None if the remote's release has no permits."""
        question = f"{REFILL} {id_of(item.written)} {'marker' if item.info.delete_marker else 'object'}"
        reply = await self.client.request("HEAD", key, headers={REPLICA_HEADER.decode(): question}, accept=(404, 405))
        word, _, permit = reply.headers.get(REPLICA_HEADER.decode(), "").partition(" ")
        return parse_id(permit) if word == PERMIT else None

    def name_of(self, key: bytes) -> ObjectName:
        """The key at the source."""
        return ObjectName(self.source.account, self.source.container, key)

    async def head(self, key: bytes, version_id: str = "") -> Reply | None:
        """HEAD of a version, or of the current object; None if there is none. A delete marker counts only by its id."""
        by_id = bool(version_id and self.state.versioning)
        # 400: the id is not of this server's form, because the remote was replaced by another kind.
        query, accept = ({"versionId": version_id}, (400, 404, 405)) if by_id else ({}, (404,))
        reply = await self.client.request("HEAD", key, query, self._HEAD_HEADERS, accept=accept)
        is_marker = reply.status == 405 or reply.headers.get("x-amz-delete-marker") == "true"
        return reply if reply.status == 200 or (by_id and is_marker) else None

    def has_same_description(self, info: ObjectInfo, reply: Reply) -> bool:
        """Whether an answer of `head` has a version's headers, metadata and encryption. Raises SiteError."""
        return has_same_content_headers(info, reply.headers)

    async def delete(self, key: bytes, copy: Copy) -> bool:
        """Delete a copy for good; False if a lock keeps it."""
        if not self.state.versioning:
            await self.cover(key, copy)
            return True
        for version_id in self.ids_of(copy):
            if version_id == NULL:  # any object can have this id
                there = await self.head(key, NULL)
                if there is None or there.headers.get("etag", "").strip('"') != copy.remote_etag:
                    continue
            if not await self._delete_version(key, version_id):
                return False
        return True

    async def _delete_version(self, key: bytes, version_id: str) -> bool:
        try:
            await self.client.request("DELETE", key, {"versionId": version_id}, accept=(404,))
        except RemoteError as error:
            if error.transient or not await self._is_locked(key, version_id):
                raise
            return False
        return True

    async def _is_locked(self, key: bytes, version_id: str) -> bool:
        there = await self.head(key, version_id)
        return self._forbids_deletion(locks_in(there.headers if there else {}))

    def _forbids_deletion(self, locks: Metadata) -> bool:
        try:
            check_deletion(locks, self.store.now_us(), bypass=False)
        except ObjectLocked:
            return True
        return False

    async def _open(self, key: bytes, item: Item) -> OpenObject:
        """The version's own bytes, or those of its static manifest. Raises NoSuchObject if it is deleted or expired."""
        store, info, name = self.store, item.info, self.name_of(key)

        async def look_up() -> OpenObject:
            if info.customer_envelope is not None:
                return await store.reads.open_ciphertext(name, info.version)
            return await store.open_object(*name, raw_manifest="-" not in info.etag, version=info.version)

        opened = await exempt(OPEN_EXPIRED, look_up, granted=self.source.keeps_expired and bool(item.version))()
        if opened.info.timestamp != info.timestamp:
            raise Overwritten("the object is being overwritten; it will be retried")
        if (manifest := opened.info.manifest) is not None and not manifest.owned:
            envelope = await check_segments(store, self.source, self.link, manifest)
            opened.info = replace(opened.info, envelope=envelope)
            if opened.info.customer_envelope is not None:
                raise SiteError("one of its segments is encrypted with a customer's key (SSE-C)")
        return opened

    def _new_locks(self, info: ObjectInfo, present: Metadata = NO_METADATA) -> dict[str, str]:
        return stronger_locks(present, info.metadata, self.store.now_us() + _RETENTION_LEFT_US_MIN)

    def _headers(self, info: ObjectInfo, opened: OpenObject, rule: Rule) -> dict[str, str]:
        return description_headers(info) | storage_headers(opened.info, rule) | headers_of_locks(self._new_locks(info))


def doubted(target: TargetState, item: Item, copy: Copy | None) -> Copy:
    """The ledger's row for a version whose copy the target has deleted or replaced. No retry sends it again."""
    if copy is None or came_from(target, item.info):
        return copy_of(item, Stored("", item.info.etag), current=True).gone_at_origin()
    return copy._replace(updated=0)


def copy_of(item: Item, stored: Stored, *, current: bool) -> Copy:
    """The ledger's row for what was stored. `current`: it has the version's tags and locks."""
    info = item.info
    earlier = () if item.copy is None else tuple(one for one in item.copy.remote_ids if one != stored.version_id)
    current = current or info.delete_marker
    return Copy(
        item.version,
        item.written,
        (*earlier, stored.version_id),
        stored.etag,
        info.meta_timestamp if current else 0,
        headers_digest(info),
        locks_of(info.metadata) if current else NO_METADATA,
        delete_marker=info.delete_marker,
    )
