"""The cluster record in the object store: replicated like any object, changed by conditional writes.

So every node can manage the cluster, and none is special. A ring is put in force only after the record that holds it was
stored, so two nodes never make different rings with one epoch.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from proxy.store.model import Conditions, PreconditionFailed, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ring.generations import join
from ring.moves import MoveState
from ring.ring import loads
from ringstead.node.record import Record
from ringstead.rings.files import RingFiles

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"record")
_ATTEMPTS: Final = 20


class Registry:
    """The record of one cluster. All methods raise StoreError."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    async def create(self, record: Record) -> None:
        """Store the first record, unless there is one."""
        await self._store.create_container(RECORD.account, RECORD.container, {})
        with suppress(PreconditionFailed):
            await self._put(record, Conditions(if_none_match=("*",)))

    async def read(self) -> Record:
        """The record; it may be stale while most of its replicas are down."""
        return Record.loads((await self._store.read_object(*RECORD))[1])

    async def change(self, change: Callable[[Record], Record]) -> Record:
        """Store what `change` makes of the record. It is called again if another node was quicker."""
        for _ in range(_ATTEMPTS):
            info, data = await self._store.read_object(*RECORD)
            record = change(Record.loads(data))
            with suppress(PreconditionFailed):
                await self._put(record, Conditions(if_match=(info.etag,)))
                return record
        raise Unavailable("other nodes keep changing the list of nodes; try again")

    async def _put(self, record: Record, conditions: Conditions) -> None:
        body, request = BytesBody(record.dumps()), PutObjectRequest(conditions=conditions)
        written = await self._store.writes.put_object(*RECORD, body, request)
        if written.consistency.degraded:
            raise Unavailable("too few disks have stored the list of nodes; `ringstead status` says which are down")


def put_in_force(record: Record, ring_file: Path) -> None:
    """Install the record's ring if it is the next one here. A node that is further behind gets rings from its peers."""
    if record.rollout is not None and record.epoch == RingFiles(ring_file).epoch() + 1:
        join(ring_file, [loads(record.rollout.ring)], MoveState())
