"""Commits a body and the record that names it.

The order is: lock the record, commit the fragments, write the record under the lock. `bodies.owners` relies on it.

If a zone fails during the upload, the fragments that are left may be enough to read but not to be safe. The body is then
read back from them and stored replicated before the client is answered. A daemon encodes it later.

Invariant: a record is sent only for a body that `durability.is_safe`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from proxy.store.bodies.fragments import Fragment, lasting_holders, remove_fragments, stores_fragments
from proxy.store.bodies.reading import BodyStream
from proxy.store.bodies.upload import FragmentUpload
from proxy.store.model import Conditions, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.body import Body
from proxy.store.policies.coding import obstacle
from proxy.store.policies.durability import is_safe
from proxy.store.policies.policy import StoragePolicy
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import WriteResult
from proxy.store.streams import StreamBody
from proxy.store.writes.object_commits import Commits
from storage_node.wire.operations import PutObject


class BodyCommits:
    """Writes of bodies to one cluster."""

    def __init__(self, cluster: Cluster, commits: Commits) -> None:
        self._cluster = cluster
        self._commits = commits

    async def open_upload(self, target: ObjectName, policy: StoragePolicy, length: int | None) -> FragmentUpload | None:
        """An upload under this policy. None: too many devices are away, and the object has to be stored replicated."""
        if problem := obstacle(policy.layout):
            raise Unavailable(problem)
        placement = self._cluster.place(target.key)
        connected = [replica for replica in placement.primaries if replica.reachable]
        if not placement.suffices(connected) or not all(map(stores_fragments, connected)):
            return None
        upload = FragmentUpload(self._cluster, policy, length)
        return upload if await upload.open() else None

    async def put(
        self,
        target: ObjectName,
        upload: FragmentUpload,
        pack: Callable[[Body | None], bytes],
        conditions: Conditions,
        on_sent: Callable[[int], None] | None = None,
    ) -> tuple[int, WriteResult, bytes]:
        """Store what was sent as the object; its timestamp, the result, and its metadata as `pack` has made them.

        `on_sent` gets the timestamp of each attempt, in the turn in which its data is committed.
        """
        hold = await self._commits.hold_for_body(target, conditions)
        try:
            if on_sent is not None:
                on_sent(hold.timestamp)
            fragments = await upload.commit(target.key, hold.timestamp)
        except BaseException:
            await hold.release()
            raise
        if is_safe(upload.policy, lasting_holders(self._cluster, fragments)):
            meta, stamp = pack(upload.body), hold.timestamp
            record = PutObject(self._cluster.place(target.key).hash, target.key, stamp, meta, b"", lock=stamp)
            return stamp, await hold.commit(record), meta
        await hold.release()
        try:
            meta = pack(None)
            return *await self._put_replicated(target, fragments, meta, conditions, on_sent), meta
        finally:
            self._cluster.start_soon(remove_fragments, fragments)  # their record was never sent

    async def _put_replicated(
        self,
        target: ObjectName,
        fragments: Sequence[Fragment],
        meta: bytes,
        conditions: Conditions,
        on_sent: Callable[[int], None] | None,
    ) -> tuple[int, WriteResult]:
        body = fragments[0].body
        upload = await self._commits.open_upload(target)
        stream = BodyStream(self._cluster, body, target.key, 0, body.size_bytes, fragments)
        try:
            await upload.send_stored(StreamBody(stream, body.size_bytes))
            return await self._commits.put_upload(target, upload, meta, conditions, on_sent=on_sent)
        finally:
            await stream.aclose()
            await upload.abort()
