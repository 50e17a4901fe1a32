"""A target in another Ringstead cluster. Versions keep their ids and dates (see proxy.s3.request.replicas)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import ClassVar

from proxy.s3.replica_extras import (
    CUSTOMER_ALGORITHM,
    EXTRAS_CHARS_MAX,
    NO_EXTRAS,
    Extras,
    fingerprint,
    pack_extras,
)
from proxy.s3.request.replica_batches import Entry
from proxy.s3.request.replicas import PROBE, REPLICA_HEADER, ReplicaWrite, Verb
from proxy.sites.client import entry_of
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.headers import ENCRYPTION, description_headers, headers_of_locks, split_description
from proxy.sites.plan import History, Item, came_from
from proxy.sites.target import Target, copy_of, doubted
from proxy.sites.transport import Reply
from proxy.sites.upload import Stored, stored_by, upload_headers
from proxy.store.envelope import Ciphertext
from proxy.store.model import SYMLINK, ObjectInfo, Provenance
from proxy.store.reads.object_reads import OpenObject
from proxy.store.reads.symlinks import EMPTY_ETAG
from proxy.store.replica_marks import PATH_LENGTH_MAX, bucket_id, data_provenance, description_provenance
from proxy.store.sites.ledger import Copy
from proxy.store.version_names import NULL, id_of


class RingsteadTarget(Target):
    """See Target."""

    _HEAD_HEADERS: ClassVar[Mapping[str, str]] = {REPLICA_HEADER.decode(): PROBE}

    async def find(self, key: bytes, send: Sequence[Item], history: History) -> tuple[list[Copy], str]:
        """Nothing is looked up: the target refuses what it has."""
        return [], ""

    async def send(self, key: bytes, item: Item, current_etag: str) -> Copy:
        mark = self._mark(self._verb, item)
        try:
            if item.info.delete_marker:
                stored = stored_by(await self.client.request("DELETE", key, headers=mark))
            else:
                stored = await self._upload(key, item, mark)
        except RemoteError as error:
            if error.code == "ImportSuperseded" and item.copy is not None:
                return doubted(self.state, item, None)._replace(updated=0)  # deleted again since the permit
            if error.code != "PreconditionFailed":
                raise
            return copy_of(replace(item, copy=None), Stored("", await self._etag_there(key, item)), current=False)
        return copy_of(replace(item, copy=None), stored, current=True)

    def entry(self, key: bytes, item: Item, opened: OpenObject) -> Entry:
        """What `send` would send for a version whose plaintext is at hand, as an entry of a batch. Raises SiteError."""
        assert opened.small is not None
        headers = self._upload_headers(item, opened, self._mark(self._verb, item))
        return entry_of(key, headers | upload_headers(opened.info), bytes(opened.small))

    def _upload_headers(self, item: Item, opened: OpenObject, mark: Mapping[str, str]) -> dict[str, str]:
        info, items = split_description(item.info)
        if SYMLINK in info.metadata:
            items[SYMLINK] = info.metadata[SYMLINK]
        extras = Extras(items, _ciphertext_of(opened.info))
        headers = self._headers(info, opened, item.rule)
        headers |= mark if extras == NO_EXTRAS else self._mark(self._verb, item, extras)
        return headers

    async def _upload(self, key: bytes, item: Item, mark: Mapping[str, str]) -> Stored:
        opened = await self._open(key, item)
        headers = self._upload_headers(item, opened, mark)
        if opened.info.customer_envelope is None:
            return await self.uploader.upload(key, opened, headers, mark)

        def of_part(part: ObjectInfo) -> dict[str, str]:
            sealed = Extras(ciphertext=_ciphertext_of(part))
            return {CUSTOMER_ALGORITHM.decode(): "AES256", **self._mark(self._verb, item, sealed)}

        return await self.uploader.upload_ciphertext(key, opened, headers, mark, of_part)

    async def _etag_there(self, key: bytes, item: Item) -> str:
        """The etag of an earlier copy of a static large object, which may have other parts than the original."""
        if "-" not in item.info.etag or (reply := await self.head(key, id_of(item.written))) is None:
            return ""
        is_copy = reply.headers.get(REPLICA_HEADER.decode(), "").startswith(id_of(item.written))
        return stored_by(reply).etag if is_copy else ""

    def has_same_description(self, info: ObjectInfo, reply: Reply) -> bool:
        needs_encryption = info.envelope is not None and info.customer_envelope is None
        same = fingerprint(info) in reply.headers.get(REPLICA_HEADER.decode(), "").split()
        return same and (ENCRYPTION in reply.headers or not needs_encryption)

    async def update(self, key: bytes, item: Item, copy: Copy) -> bool:
        """See Target. Locks are sent once, so that a legal hold can be released at one site after the other."""
        info = item.info
        if came_from(self.state, info) and not item.rule.replica_changes:
            return True
        headers = headers_of_locks(self._new_locks(info, copy.locks))
        if self.state.id not in description_provenance(info).path:
            plain, items = split_description(info)
            headers |= description_headers(plain) | self._mark(Verb.UPDATE, item, Extras(items))
        elif headers:
            headers |= self._mark(Verb.LOCKS, item)
        return not headers or (await self.client.request("PUT", key, headers=headers, accept=(404,))).status != 404

    async def delete(self, key: bytes, copy: Copy) -> bool:
        """See Target. A null version may have been copied before the target kept versions."""
        there = await self.head(key, NULL) if self.state.versioning and not copy.version else None
        if there is not None and there.headers.get(REPLICA_HEADER.decode(), "").startswith(id_of(copy.written)):
            return await self._delete_version(key, NULL)
        return await super().delete(key, copy)

    async def cover(self, key: bytes, copy: Copy) -> None:
        """See Target. The deletion is dated just after the copy, so it does nothing to a later write."""
        after = self._passed(Provenance(copy.written + 1))
        await self.client.request("DELETE", key, headers=ReplicaWrite(self._verb, after, after).headers, accept=(412,))

    async def has(self, key: bytes, item: Item, copy: Copy) -> bool:
        """See Target. What has an id here may be the null version there."""
        if await super().has(key, item, copy):
            return True
        may_be_null = bool(self.state.versioning) and (not item.version or came_from(self.state, item.info))
        return may_be_null and await self._has_as(key, NULL, item, copy)

    def ids_of(self, copy: Copy) -> Sequence[str]:
        return [id_of(copy.written) if self.state.versioning else NULL]

    @property
    def _verb(self) -> Verb:
        return Verb.VERSION if self.state.versioning else Verb.OBJECT

    @cached_property
    def _source_id(self) -> str:
        return bucket_id(self.source.account, self.source.container, self.source.created)

    def _passed(self, provenance: Provenance) -> Provenance:
        return Provenance(provenance.timestamp, (*provenance.path, self._source_id)[-PATH_LENGTH_MAX:])

    def _mark(self, verb: Verb, item: Item, extras: Extras = NO_EXTRAS) -> dict[str, str]:
        if len(word := pack_extras(extras)) > EXTRAS_CHARS_MAX:
            raise SiteError(f"its metadata is longer than {EXTRAS_CHARS_MAX * 3 // 4:,} bytes; shorten it")
        data, description = data_provenance(item.info), description_provenance(item.info)
        permit = item.copy.refill_permit if item.copy else 0
        return ReplicaWrite(verb, self._passed(data), self._passed(description), word, permit).headers


def _ciphertext_of(info: ObjectInfo) -> Ciphertext | None:
    if (envelope := info.customer_envelope) is None:
        return None
    return Ciphertext(envelope, EMPTY_ETAG, 0) if info.manifest else Ciphertext(envelope, info.etag, info.size_bytes)
