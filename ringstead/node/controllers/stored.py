"""The record of controllers in the object store, beside the cluster record."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ringstead.node.controllers.choice import Controllers

_NAME: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"controllers")


class StoredControllers:
    """All methods raise StoreError and RingsteadError."""

    def __init__(self, store: ObjectStore) -> None:
        self._records = store.records

    async def read(self) -> Controllers:
        """The record from a majority, to be acted on."""
        return Controllers.loads((await self._records.read(_NAME)).data)

    async def read_degraded(self) -> Controllers:
        """The record to be shown. It may be stale while most of its replicas are down."""
        return Controllers.loads((await self._records.read_degraded(_NAME)).data)

    async def change(self, change: Callable[[Controllers], Controllers]) -> None:
        """Store what `change` makes of the record. It is called again if another node was quicker."""
        await self._records.change(_NAME, lambda data: change(Controllers.loads(data)).dumps())

    async def set_policy(self, policy: str) -> None:
        """All agents follow it within seconds."""
        await self.change(lambda current: replace(current, policy=policy))
