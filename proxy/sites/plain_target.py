"""A target that speaks only S3, such as AWS or MinIO.

Problem: the server chooses version ids. A request whose answer was lost would be stored twice, and one that stalled could
cover a later version.

Idea: look at the key first. Versions on top that the ledger lacks, and that equal what is to be sent, are taken for the
copies. Each upload and delete marker is conditional on the ETag that was seen.

Rejected: the origin as user metadata. Applications would see it, it counts towards S3's 2 KiB, and delete markers have none.

Source: "How to prevent object overwrites with conditional writes" in the Amazon S3 User Guide.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing

from proxy.migration.history import SourceRow
from proxy.migration.plain_keys import key_obstacle
from proxy.s3.request.locks import MODE, UNTIL
from proxy.s3.request.tags import tag_set, unpack_tags
from proxy.s3.xml import document, element
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.headers import has_same_content_headers, headers_of_locks, locks_in
from proxy.sites.plan import History, Item, already_there
from proxy.sites.target import Target, copy_of
from proxy.sites.transport import Reply
from proxy.sites.upload import Stored, stored_by
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, ON, RETENTION
from proxy.store.model import SYMLINK, TAGGING, ObjectInfo
from proxy.store.reads.dynamic_large import DLO
from proxy.store.sites.ledger import Copy
from proxy.store.version_names import NULL


class PlainTarget(Target):
    """See Target."""

    def key_obstacle(self, key: bytes) -> str:
        return key_obstacle(key, exact_keys=self.state.exact_keys)

    def expected(self, key: bytes, items: list[Item]) -> list[Item]:
        """See Target. MinIO has one null version for all versions of an empty folder, and a delete marker removes it."""

        def is_merged(item: Item) -> bool:
            is_null = item.copy is not None and item.copy.remote_ids[-1] == NULL and not item.info.size_bytes
            return is_null and (item is not items[-1] or item.info.delete_marker)

        return [item for item in items if not (key.endswith(b"/") and is_merged(item))]

    async def find(self, key: bytes, send: Sequence[Item], history: History) -> tuple[list[Copy], str]:
        known = {one for copy in history.copies.values() for one in copy.remote_ids} - {NULL}
        reply = await self.head(key)
        current = stored_by(reply) if reply else Stored("", "")
        if current.version_id in known or (reply is None and not any(item.info.delete_marker for item in send)):
            return [], current.etag
        if reply is not None and len(send) == 1:
            unknown = [SourceRow("", current.version_id, 0, current.etag, send[0].info.size_bytes)]
        else:
            unknown = await self._unknown_versions(key, known, len(send))
        pairs = list(zip(send, already_there(send, unknown), strict=False))
        if any(_obstacle(item.info) for item, _ in pairs):
            return [], current.etag
        for item, row in pairs:
            there = reply if row.version_id == current.version_id else await self.head(key, row.version_id)
            if there is None or not (row.delete_marker or has_same_content_headers(item.info, there.headers)):
                return [], current.etag
        return [copy_of(item, Stored(row.version_id, row.etag), current=False) for item, row in pairs], current.etag

    async def send(self, key: bytes, item: Item, current_etag: str) -> Copy:
        if obstacle := _obstacle(item.info):
            raise SiteError(obstacle)
        if self.state.versioning and not self.state.exact_keys and key.endswith(b"/") and item.info.size_bytes:
            raise SiteError("MinIO keeps no versions of a key that ends in a slash, so it must be empty; rename it")
        if item.info.delete_marker:
            stored = stored_by(await self._delete_current(key, current_etag))
        else:
            opened = await self._open(key, item)
            headers = self._headers(item.info, opened, item.rule)
            if "x-amz-meta-snowball-auto-extract" in headers:
                raise SiteError(
                    "MinIO would unpack it, because of its metadata snowball-auto-extract; remove that item"
                )
            condition = {"if-match": f'"{current_etag}"'} if current_etag else {"if-none-match": "*"}
            try:
                stored = await self.uploader.upload(key, opened, headers, condition)
            except RemoteError as error:
                if error.status != 501:
                    raise
                stored = await self.uploader.upload(key, opened, headers, {})  # a server without conditional writes
        if self.state.versioning and stored.version_id == NULL and not key.endswith(b"/"):
            # A slow completion has no id in its headers. (MinIO keeps no versions of keys that end in a slash.)
            reply = await self.head(key)
            if reply is None or stored_by(reply).etag != stored.etag or stored_by(reply).version_id == NULL:
                raise SiteError("the target has kept no version of it; check the bucket's versioning")
            stored = stored_by(reply)
        return copy_of(item, stored, current=True)

    async def update(self, key: bytes, item: Item, copy: Copy) -> bool:
        there = await self.head(key, copy.remote_ids[-1])
        if there is None or stored_by(there).etag != copy.remote_etag:
            return False
        version = {"versionId": copy.remote_ids[-1]} if self.state.versioning else {}

        async def put(subresource: str, root: str, content: str) -> None:
            await self.client.request("PUT", key, {subresource: "", **version}, body=document(root, content))

        await put("tagging", "Tagging", tag_set(unpack_tags(item.info.metadata.get(TAGGING, ""))))
        locks = self._new_locks(item.info, locks_in(there.headers))
        if LEGAL_HOLD in locks:
            await put("legal-hold", "LegalHold", element("Status", ON))
        if RETENTION in locks:
            said = headers_of_locks(locks)
            content = element("Mode", said[MODE.decode()]) + element("RetainUntilDate", said[UNTIL.decode()])
            await put("retention", "Retention", content)
        return True

    async def cover(self, key: bytes, copy: Copy) -> None:
        there = await self.head(key)
        if there is not None and stored_by(there) == (copy.remote_ids[-1], copy.remote_etag):
            await self._delete_current(key, copy.remote_etag, accept=(404,))

    async def _delete_current(self, key: bytes, etag: str, accept: Sequence[int] = ()) -> Reply:
        """Delete a key's current object, on condition of its ETag if there is one and the server has conditional
        deletions.
        """
        if etag:
            reply = await self.client.request("DELETE", key, headers={"if-match": f'"{etag}"'}, accept=(*accept, 501))
            if reply.status != 501:
                return reply
        return await self.client.request("DELETE", key)

    def ids_of(self, copy: Copy) -> Sequence[str]:
        return copy.remote_ids

    async def _unknown_versions(self, key: bytes, known: set[str], count_max: int) -> list[SourceRow]:
        """The newest versions above all known ones, the oldest first."""
        found: list[SourceRow] = []
        async with aclosing(self.client.rows(key, versions=True, page=min(count_max + 1, 1000))) as rows:
            async for row in rows:
                if row.key.encode() != key or row.version_id in known or len(found) == count_max:
                    break
                found.append(row)
        return found[::-1]


def _obstacle(info: ObjectInfo) -> str:
    """Why S3 can't store this version; empty if it can."""
    if SYMLINK in info.metadata or DLO in info.metadata:
        return "only a Ringstead target can store Swift's symbolic links and dynamic large objects"
    if info.customer_envelope is not None:
        return "only a Ringstead target can store an object with a customer's key (SSE-C) without that key"
    return ""
