"""Carries out the transitions of lifecycle rules, a page of a bucket's versions at a time.

The rows give candidates: they have the size, the time and the storage class, but no tags. Each candidate is judged again by
its record, before its bytes are copied and once more under the lock. The rules are confirmed there too.

Invariant: a version whose expiration is due is left to that, unless an object lock keeps it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from itertools import groupby
from typing import Final, NamedTuple

import trio

from proxy.concurrency import for_each
from proxy.s3.buckets.expiration import Expiration
from proxy.s3.buckets.version_pages import read_version_page
from proxy.s3.request.headers import tags_of
from proxy.store.bucket_settings.lifecycle import DAY_US, Candidate, Rules, ending, noncurrent_ending, outermost
from proxy.store.bucket_settings.lifecycle_transitions import DueTransition, Noncurrent, due_transition
from proxy.store.bucket_settings.object_lock import check_deletion
from proxy.store.entry import CorruptEntry, object_info
from proxy.store.events.publisher import Event, Origin
from proxy.store.listings.lifecycle_versions import aged_versions
from proxy.store.listings.version_listing import ListedVersion
from proxy.store.model import NoSuchContainer, ObjectInfo, ObjectLocked, StoreError, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.replicas.newest import find_version
from proxy.store.store import ObjectStore
from proxy.store.version_names import stored_name
from proxy.store.writes.transitions import TakeBytes
from storage_node.timestamp import microseconds

PAGE: Final = 1_000
CONCURRENCY: Final = 4
OBJECT_BYTES: Final = 64 * 1024
"""What looking at a candidate counts for in the rate, so that small objects are paced too."""
_ROWS_A_TURN: Final = 100


class TransitionPage(NamedTuple):
    marker: bytes | None
    """Where the next one begins; None: this was the last."""
    row_count: int = 0
    transitioned: Mapping[str, int] = {}
    """Versions that got another class, by the rule's id."""
    copied_bytes: int = 0
    failed: int = 0


class _Due(NamedTuple):
    line: ListedVersion
    noncurrent: Noncurrent | None


class LifecycleTransitions:
    """The transitions of one cluster's buckets. `expiration` reads the rules."""

    def __init__(self, store: ObjectStore, expiration: Expiration, day_us: int = DAY_US) -> None:
        self._store = store
        self._expiration = expiration
        self._day_us = day_us

    async def transition_page(
        self, account: str, bucket: bytes, marker: bytes, until_us: int, take: TakeBytes
    ) -> TransitionPage:
        """Convert what was due by `until_us` in the page behind `marker`. Raises StoreError, CorruptEntry."""
        rules = await self._expiration.current_rules(account, bucket)
        prefixes = outermost(rule.prefix for rule in rules if rule.moves_objects)
        try:
            page = await read_version_page(self._store.containers, account, bucket, prefixes, marker, PAGE)
        except NoSuchContainer:
            page = None
        if page is None:
            return TransitionPage(None)
        due = []
        for index, (line, newer, covered_us) in enumerate(aged_versions(page.items, page.behind, page.behind_us)):
            if index % _ROWS_A_TURN == 0:
                await trio.lowlevel.checkpoint()
            row, noncurrent = line.row, Noncurrent(covered_us, newer) if newer >= 0 else None
            candidate = Candidate(line.name, row.size_bytes, microseconds(row.timestamp))
            if not line.delete_marker and due_transition(
                rules, candidate, row.storage_class, noncurrent, until_us, self._day_us
            ):
                due.append(_Due(line, noncurrent))
        transitioned: Counter[str] = Counter()
        copied_bytes, failed = 0, int(page.degraded)

        async def settle(versions: list[_Due]) -> None:
            """The versions of a name share one lock on the devices, so they go one at a time."""
            nonlocal copied_bytes, failed
            for one in versions:
                await take(OBJECT_BYTES)
                try:
                    done = await self._settle(ObjectName(account, bucket, one.line.name), one, until_us, take)
                except (StoreError, CorruptEntry):
                    failed += 1
                else:
                    transitioned.update([done[0]] if done else [])
                    copied_bytes += done[1] if done else 0

        await for_each([list(group) for _, group in groupby(due, lambda one: one.line.name)], settle, CONCURRENCY)
        return TransitionPage(page.next_marker, page.row_count, transitioned, copied_bytes, failed)

    async def _settle(self, target: ObjectName, due: _Due, until_us: int, take: TakeBytes) -> tuple[str, int] | None:
        """Convert a version if that is due as it is now; by which rule, and the copied bytes. Raises StoreError."""
        store, stored = self._store, stored_name(target, due.line.version)
        assert stored is not None
        rules = await self._expiration.current_rules(target.account, target.container)
        found = await find_version(store.cluster, stored.key, data=False)
        if found.degraded:
            raise Unavailable("too few devices that should have this object answer; retry")
        if found.entry is None or found.entry.deleted:
            return None
        info = object_info(found.entry)
        wanted = self._wanted(rules, due, info, until_us)
        if wanted is None:
            if info.storage.storage_class != due.line.row.storage_class:
                await store.list_again(stored.key)  # whoever converted it died before its row
            return None

        async def confirm() -> None:
            if await self._expiration.current_rules(target.account, target.container) != rules:
                raise Unavailable("the bucket's lifecycle rules have changed; retry")

        done = await store.convert_version(
            stored,
            Storage((await store.policies.table()).for_class(wanted.storage_class), wanted.storage_class),
            applies=lambda now: self._wanted(rules, due, now, until_us) == wanted,
            confirm=confirm,
            take=take,
        )
        if not done.changed:
            return None
        with suppress(StoreError):  # the transition is done, and would not be found again
            await self._publish(target, due.line.version, info, wanted.storage_class)
        return wanted.rule.id, done.copied_bytes

    def _wanted(self, rules: Rules, due: _Due, info: ObjectInfo, until_us: int) -> DueTransition | None:
        candidate = Candidate(due.line.name, info.size_bytes, info.modified_us, tags_of(info.metadata))
        if due.noncurrent is None:
            end = ending(rules, candidate, self._day_us)
        else:
            end = (
                None
                if _is_locked(info, until_us)
                else noncurrent_ending(rules, candidate, *due.noncurrent, self._day_us)
            )
        if end is not None and end.at_us <= until_us:
            return None
        return due_transition(rules, candidate, info.storage.storage_class, due.noncurrent, until_us, self._day_us)

    async def _publish(self, target: ObjectName, version: str, info: ObjectInfo, storage_class: str) -> None:
        store = self._store
        shown = version if await store.containers.versioning(target) else ""
        stamp = store.cluster.stamp(target.key)
        event = Event("LifecycleTransition", target, stamp, shown, info.size_bytes, info.etag, storage_class)
        await store.events.publish(event, Origin())


def _is_locked(info: ObjectInfo, now_us: int) -> bool:
    try:
        check_deletion(info.metadata, now_us, bypass=False)
    except ObjectLocked:
        return True
    return False
