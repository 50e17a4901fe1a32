"""A target in another Ringstead cluster. Versions keep their ids and dates (see proxy.s3.request.replicas)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from proxy.s3.request.replicas import ReplicaWrite, Verb
from proxy.sites.errors import RemoteError
from proxy.sites.headers import description_headers, headers_of_locks
from proxy.sites.plan import History, Item, came_from
from proxy.sites.target import Target, copy_of
from proxy.sites.upload import Stored, stored_by
from proxy.store.model import ObjectInfo, Provenance
from proxy.store.sites.ledger import Copy
from proxy.store.sites.marks import PATH_LENGTH_MAX, bucket_id, data_provenance, description_provenance
from proxy.store.version_names import NULL, id_of


class RingsteadTarget(Target):
    """See Target."""

    async def find(self, key: bytes, send: Sequence[Item], history: History) -> tuple[list[Copy], str]:
        """Nothing is looked up: the target refuses what it has."""
        return [], ""

    async def send(self, key: bytes, item: Item, current_etag: str) -> Copy:
        """See Target."""
        mark = self._mark(self._verb, item.info)
        try:
            if item.info.delete_marker:
                stored = stored_by(await self.client.request("DELETE", key, headers=mark))
            else:
                stored = await self.uploader.upload(key, await self._open(key, item), self._headers(item) | mark, mark)
        except RemoteError as error:
            if error.code != "PreconditionFailed":
                raise
            return copy_of(item, Stored("", ""), current=False)
        return copy_of(item, stored, current=True)

    async def update(self, key: bytes, item: Item, copy: Copy) -> None:
        """See Target. Locks are sent once, so that a legal hold can be released at one site after the other."""
        info = item.info
        if came_from(self.state, info) and not item.rule.replica_changes:
            return
        headers = headers_of_locks(self._new_locks(info, copy.locks))
        if self.state.id not in description_provenance(info).path:
            headers |= description_headers(info) | self._mark(Verb.UPDATE, info)
        elif headers:
            headers |= self._mark(Verb.LOCKS, info)
        if headers:
            await self.client.request("PUT", key, headers=headers, accept=(404,))

    async def cover(self, key: bytes, copy: Copy) -> None:
        """See Target. The deletion is dated just after the copy, so it does nothing to a later write."""
        after = self._passed(Provenance(copy.written + 1))
        await self.client.request("DELETE", key, headers=ReplicaWrite(self._verb, after, after).headers, accept=(412,))

    def ids_of(self, copy: Copy) -> Sequence[str]:
        """See Target."""
        return [id_of(copy.written) if self.state.versioning else NULL]

    @property
    def _verb(self) -> Verb:
        return Verb.VERSION if self.state.versioning else Verb.OBJECT

    @cached_property
    def _source_id(self) -> str:
        return bucket_id(self.source.account, self.source.container, self.source.created)

    def _passed(self, provenance: Provenance) -> Provenance:
        return Provenance(provenance.timestamp, (*provenance.path, self._source_id)[-PATH_LENGTH_MAX:])

    def _mark(self, verb: Verb, info: ObjectInfo) -> dict[str, str]:
        data, description = data_provenance(info), description_provenance(info)
        return ReplicaWrite(verb, self._passed(data), self._passed(description)).headers
