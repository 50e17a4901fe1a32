"""What the project does to a bucket's name outside the stack, and what it may then expect."""

from __future__ import annotations

from contextlib import suppress

import trio

from proxy.store.listings.version_listing import list_versions
from proxy.store.model import ListQuery, NoSuchContainer, NoSuchObject, PutObjectRequest
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ringstead.services.controller.buckets.lifetime import MARK
from tests.sim.world import Unsettled, Violation

ACCOUNT = "AUTH_demo"
KEYS = (b"a", b"b")


class Name:
    """The project does one thing at a time to it."""

    def __init__(self, text: str) -> None:
        self.text, self.place, self.turn = text, (ACCOUNT, text.encode()), trio.Lock()
        self.kept: set[bytes] = set()
        """The objects that must survive."""
        self.is_foreign = self.is_touched = self.has_consent = self.may_be_marked_late = False
        self.is_unknown = False
        """A request of the project has failed, and may still take effect."""
        self.open_creations = 0
        """Those of the stack that run, have failed, or have outlasted their lease."""

    def consent(self) -> None:
        self.has_consent = True
        if not self.is_foreign:
            self.kept.clear()

    async def write(self, count: int, store: ObjectStore) -> None:
        if await self._metadata(store) is None:
            return
        for key in sorted({*KEYS[:count]} - self.kept):  # writing one again would hide its loss
            self.is_touched = True
            info = await store.put_object(*self.place, key, BytesBody(b"x"), PutObjectRequest())
            self.is_unknown |= info.consistency.degraded
            if self.is_foreign or not self.has_consent:
                self.kept.add(key)

    async def delete(self, _: int, store: ObjectStore) -> None:
        if await self._metadata(store) is None:
            return
        self.kept, self.is_foreign = set(), False
        for each in (await list_versions(store.containers, *self.place, ListQuery())).items:
            with suppress(NoSuchObject):
                info = await store.delete_object(*self.place, each.name, version=each.version)
                self.is_unknown |= info.consistency.degraded
        for each in (await store.containers.list_objects(*self.place, ListQuery())).items:
            with suppress(NoSuchObject):  # repairs the row of an interrupted deletion
                await store.delete_object(*self.place, each.name, version="null")
        await store.delete_container(*self.place)

    async def replace(self, count: int, store: ObjectStore) -> None:
        """Two creations at once make one bucket. It is the project's if it has objects before the stack's arrives."""
        await self.delete(count, store)
        self.is_touched, was_alone = True, not self.open_creations
        is_new = await store.create_container(*self.place, {"meta:by": "project"}, only_if_new=True)
        await self.write(count, store)
        metadata = await self._metadata(store)
        is_first = metadata is not None and not any(each.startswith("sys:stack") for each in metadata)
        if is_new and is_first and (count or (was_alone and not self.open_creations)):
            self.is_foreign, self.kept = True, {*KEYS[:count]}

    async def _metadata(self, store: ObjectStore) -> dict[str, str] | None:
        with suppress(NoSuchContainer):
            return (await store.containers.confirmed_container(*self.place)).metadata
        return None

    async def check(self, rows: list[str], store: ObjectStore) -> None:
        """`rows` are the ids of the resources that stacks still have."""
        if self.is_unknown:
            return
        metadata = await self._metadata(store)
        if metadata is None and (self.is_foreign or self.kept):
            raise Violation(f"{self.text} is gone; foreign: {self.is_foreign}, objects: {sorted(self.kept)}")
        for key in sorted(self.kept):
            try:
                await store.head_object(*self.place, key)
            except NoSuchObject:
                raise Violation(f"{self.text} has lost {key}; foreign: {self.is_foreign}") from None
        is_excused = self.is_touched or self.open_creations
        if MARK in (metadata or ()):
            is_excused = self.is_touched and self.may_be_marked_late
        if metadata is not None and metadata.get(MARK) not in rows and not is_excused:
            raise Violation(f"{self.text} is an orphan: {metadata}")
        listing = await store.list_containers(ACCOUNT, ListQuery(prefix=self.place[1]))
        if metadata is None and listing.items and not self.open_creations:
            raise Unsettled(f"the account still lists {self.text}")
