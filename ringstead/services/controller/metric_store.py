"""Blocks of metrics as objects of the store (`scheduler.drivers.metrics.MetricStore`).

They are in a container of the reserved account, which no client can reach and no project pays for.

Invariant: a write or listing that no majority of the primaries answered is an error. Blocks never change, so any replica
may serve one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from proxy.store.model import (
    ListedObject,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    PutObjectRequest,
    StoreError,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, looked_up_again, read_all
from scheduler.drivers.hypervisor import TryAgain

CONTAINER: Final = b"\x00metrics"


class StoreMetrics:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._created = False

    async def put(self, name: str, data: bytes) -> None:
        with _store_errors():
            if not self._created:
                await self._store.create_account(RESERVED_ACCOUNT, {})
                await self._store.create_container(RESERVED_ACCOUNT, CONTAINER, {})
                self._created = True
            written = await self._store.put_object(
                RESERVED_ACCOUNT, CONTAINER, name.encode(), BytesBody(data), PutObjectRequest()
            )
            if written.consistency.degraded:
                raise Unavailable("too few devices answer")

    async def get(self, name: str, start: int = 0, stop: int | None = None) -> bytes | None:
        async def attempt() -> bytes:
            opened = await self._store.open_object(RESERVED_ACCOUNT, CONTAINER, name.encode())
            end = opened.info.size_bytes if stop is None else min(stop, opened.info.size_bytes)
            return bytes(await read_all(await opened.begin(min(start, end), end)))

        with _store_errors(), suppress(NoSuchObject):
            return await looked_up_again(attempt)
        return None

    async def delete(self, name: str) -> None:
        with _store_errors(), suppress(NoSuchObject):
            await self._store.delete_object(RESERVED_ACCOUNT, CONTAINER, name.encode())

    async def names(self) -> list[str]:
        found: list[str] = []
        marker = b""
        with _store_errors(), suppress(NoSuchContainer):
            while True:
                page = await self._store.list_objects(RESERVED_ACCOUNT, CONTAINER, ListQuery(marker=marker))
                if page.container.consistency.degraded:
                    raise Unavailable("too few devices answer for a complete listing")
                found += [item.name.decode() for item in page.items if isinstance(item, ListedObject)]
                if not page.truncated:
                    break
                marker = page.next_marker
        return found


@contextmanager
def _store_errors() -> Iterator[None]:
    try:
        yield
    except StoreError as error:
        raise TryAgain(f"the object store cannot keep metrics: {str(error) or type(error).__name__}") from error
