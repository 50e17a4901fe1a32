"""Carrying out lifecycle rules: a page of a bucket at a time, and exactly what is due.

Problem: a rule concerns objects that were stored long before it, so no queue has them: the bucket's listing has to be gone
through. What a row says may be out of date when its object's turn comes; and so may the rule.

Idea: the listing gives candidates: rows with name, size and time, under the prefixes that rules are about. Each candidate is
looked at itself, on all devices that can be reached, and the rules are applied to what it is now. It is deleted as that very
version (proxy.removal.expiry): an overwrite, new tags or new metadata that come in between save it.

Where the bucket keeps versions, an object that ended gets a delete marker in place of its deletion, on the same condition
(proxy.removal.markers). First of all the listing of versions is gone through, for covered versions and delete markers that
have ended (proxy.store.listings.lifecycle_versions).

Rules are read from a majority, again after `RULES_S`, and are checked once more while the object is locked. So a rule that
was removed or narrowed starts no deletion after so many seconds. One that has started ends with the lock's lease.

What a rule does to an imported copy is recorded, so that the next import can undo it (proxy.store.expired_copies).

Rejected: entries in the queue of expiry for each object (a changed rule would mean writing all of them anew).

Invariants:
- Nothing is deleted that the rules, as a majority had them in the last `RULES_S`, do not end at or before `until_us`.
- Where devices that are needed don't answer, nothing is deleted.
- No deletion and no delete marker beats a write that is later than the version that ended.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import trio
from xxhash import xxh3_64_intdigest

from proxy.concurrency import for_each
from proxy.removal.expiry import Expiry
from proxy.removal.markers import cover_version
from proxy.s3.buckets.version_pages import read_version_page
from proxy.s3.errors import S3Error
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.request.headers import tags_of
from proxy.s3.settings import S3Settings
from proxy.store.bucket_settings.lifecycle import (
    DAY_US,
    LIFECYCLE,
    Candidate,
    Rule,
    Rules,
    behind,
    ending,
    next_prefix,
    prefixes_of,
    unpack,
    upload_ending,
)
from proxy.store.bucket_settings.settings import ENABLED, LAST_IMPORT, SOURCE
from proxy.store.cache import remember
from proxy.store.entry import CorruptEntry, object_info
from proxy.store.expired_copies import COVERS_COPY, covers_copy, may_be_copy, store_receipt
from proxy.store.listings.catalogs import is_live, items_of
from proxy.store.listings.expiry_queue import lead_of
from proxy.store.listings.lifecycle_versions import DueVersion, due_versions, lines_needed, still_due
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import (
    ListedObject,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    ObjectLocked,
    PreconditionFailed,
    StoreError,
    Unavailable,
)
from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.replicas.newest import Version, find_certainly, find_version
from proxy.store.replicas.newest_version import name_of
from proxy.store.sites.ledger import FAILED, PENDING, replication_status
from proxy.store.store import ObjectStore
from proxy.store.upload_names import initiated_us, split_marker
from proxy.store.version_names import is_version, stored_name, version_id
from proxy.store.writes.leftover_segments import Take
from storage_node.timestamp import microseconds, wall_clock_us

PAGE: Final = 1_000
RULES_S: Final = 2.0
CONCURRENCY: Final = DELETIONS_AT_ONCE
ATTEMPTS: Final = 3
"""At an object that changes while it is looked at."""
_IN_VERSIONS: Final = b"\x00v"
"""How the marker of a page of versions begins. That of `version_pages` follows."""
_VERSIONS_DONE: Final = b"\x00"
"""The marker of the first page of objects, where versions were gone through before."""
_ROWS_A_TURN: Final = 100
"""Looked at between two checkpoints."""


class Page(NamedTuple):
    marker: bytes | None
    """Where the next one begins; None: this was the last."""
    row_count: int = 0
    expired: Mapping[str, int] = {}
    """Objects that were deleted, by the rule's id."""
    aborted: Mapping[str, int] = {}
    """Unfinished uploads, in the same way."""
    failed: int = 0
    """What was due and could not be deleted now."""


class Expiration:
    """Carries out the rules of the buckets of one cluster. `now_us` is the wall clock, in microseconds."""

    def __init__(
        self,
        store: ObjectStore,
        day_us: int = DAY_US,
        now_us: Callable[[], int] = wall_clock_us,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._store = store
        self._day_us = day_us
        self._expiry = Expiry(store, now_us)
        self._uploads = UploadStore(store, S3Settings(), now_us, random_bytes)
        self._rules: dict[tuple[str, bytes], tuple[float, Rules]] = {}
        """When they were read, and what they were."""
        self._last_imports_us: dict[tuple[str, bytes], int] = {}
        """The time of each bucket's last import. It is read with the rules, so it is never older than they are."""

    def rank(self, account: str, bucket: bytes) -> int | None:
        """How many of the bucket's devices come before this machine's, none of them reachable; None: one is."""
        return lead_of(self._store, container_key(account, bucket))

    async def rules_version(self, account: str, bucket: bytes) -> int:
        """A number that changes with the bucket's rules; 0: it has none. Raises Unavailable."""
        self._rules.pop((account, bucket), None)  # a walk for these rules must not begin with older ones
        packed = await self._packed_rules(account, bucket)
        return xxh3_64_intdigest(packed.encode()) or 1 if unpack(packed) else 0

    async def transitions_version(self, account: str, bucket: bytes) -> int:
        """`rules_version`, but 0 unless a rule has transitions."""
        packed = await self._packed_rules(account, bucket)
        return xxh3_64_intdigest(packed.encode()) or 1 if any(rule.moves_objects for rule in unpack(packed)) else 0

    async def expire_page(self, account: str, bucket: bytes, marker: bytes, until_us: int, take: Take) -> Page:
        """Delete what ended by `until_us` among the next names behind `marker`; at b"" unfinished uploads as well.

        Raises StoreError, CorruptEntry. `take` is waited for before each object that is looked at.
        """
        rules = await self.current_rules(account, bucket)
        page = Page(marker)
        if not marker and any(rule.enabled and rule.abort_days for rule in rules):
            page = await self._abort_uploads(account, bucket, until_us, take)
        if (not marker or marker.startswith(_IN_VERSIONS)) and await self._keeps_versions(
            ObjectName(account, bucket, b"")
        ):
            return await self._expire_versions(page, account, bucket, until_us, take)
        prefix = next_prefix(prefixes_of(rules), marker)
        if prefix is None:
            return page._replace(marker=None)
        query = ListQuery(prefix=prefix, marker=marker if marker.startswith(prefix) else b"", limit=PAGE)
        try:
            listing = await self._store.list_objects(account, bucket, query)
        except NoSuchContainer:
            return page._replace(marker=None)
        rows = [item for item in listing.items if isinstance(item, ListedObject)]
        expired, failed = await self._expire(account, bucket, await self._due(rules, rows, until_us), until_us, take)
        return page._replace(
            marker=listing.next_marker if listing.truncated else behind(prefix),
            row_count=page.row_count + len(rows),
            expired=expired,
            failed=page.failed + failed + listing.container.consistency.degraded,
        )

    # ------------------------------------------------------------------------------------------------------------- rules

    async def _packed_rules(self, account: str, bucket: bytes) -> str:
        catalog = await self._store.certain_catalog(CONTAINER, container_key(account, bucket))
        items = items_of(catalog) if catalog is not None and is_live(catalog) else {}
        if LAST_IMPORT in items:
            self._last_imports_us[account, bucket] = int(items[LAST_IMPORT])
        else:
            self._last_imports_us.pop((account, bucket), None)
        # Rules wait for the end of a migration: they see only part of the bucket, and what they delete would come back.
        return "" if SOURCE in items else items.get(LIFECYCLE, "")

    async def current_rules(self, account: str, bucket: bytes) -> Rules:
        """The rules as a majority has them, or had them `RULES_S` ago. Raises Unavailable."""
        place = (account, bucket)
        began_s = trio.current_time()
        cached = self._rules.get(place)
        if cached is not None and began_s < cached[0] + RULES_S:
            return cached[1]
        rules = unpack(await self._packed_rules(account, bucket))
        remember(self._rules, place, (began_s, rules))
        return rules

    async def _confirm(self, target: ObjectName, rules: Rules, kept: bool, copy: Version | None = None) -> None:
        """Raise PreconditionFailed if the rules have changed since a decision, or whether the bucket keeps versions.

        Otherwise store the receipt for `copy`, which is about to be deleted.
        """
        if await self._keeps_versions(target) != kept or await self.current_rules(*target[:2]) != rules:
            raise PreconditionFailed("the bucket's settings have changed", "", racing=True)
        if copy is not None:
            await store_receipt(self._store, copy)

    def _may_be_copy(self, target: ObjectName, version: Version) -> bool:
        return may_be_copy(version, self._last_imports_us.get((target.account, target.container), 0))

    # ----------------------------------------------------------------------------------------------------------- objects

    async def _due(self, rules: Rules, rows: list[ListedObject], until_us: int) -> list[tuple[bytes, Rule]]:
        """Names that may have ended, as far as their rows say, and by which rule."""
        due = []
        if rows:
            rules = tuple(rule for rule in rules if _meets(rule, rows[0].name, rows[-1].name))
        for index, row in enumerate(rows):
            if index % _ROWS_A_TURN == 0:
                await trio.lowlevel.checkpoint()
            found = ending(rules, Candidate(row.name, row.size_bytes, microseconds(row.timestamp)), self._day_us)
            if found is not None and found.at_us <= until_us:
                due.append((row.name, found.rule))
        return due

    async def _expire(
        self, account: str, bucket: bytes, due: list[tuple[bytes, Rule]], until_us: int, take: Take
    ) -> tuple[Mapping[str, int], int]:
        """Delete those that have ended; -> how many by which rule, and how many can't be deleted now."""
        expired: Counter[str] = Counter()
        failed = 0

        async def settle(candidate: tuple[bytes, Rule]) -> None:
            nonlocal failed
            name, rule = candidate
            await take()
            try:
                by = await self._settle(ObjectName(account, bucket, name), bool(rule.tags), until_us, take)
            except (StoreError, CorruptEntry):
                failed += 1
            else:
                if by is not None:
                    expired[by] += 1

        await for_each(due, settle, CONCURRENCY)
        return expired, failed

    async def _settle(self, target: ObjectName, check_first: bool, until_us: int, take: Take) -> str | None:
        """Delete an object if it has ended; -> by which rule. Raises StoreError, CorruptEntry."""
        if check_first:
            newest = (
                self._store.versions.newest(target)
                if await self._keeps_versions(target)
                else find_version(self._store.cluster, target.key, data=False)
            )
            version = await newest
            rules = await self.current_rules(target.account, target.container)
            if not version.degraded and self._ended_by(rules, target, version, until_us) is None:
                return None  # tags that are not the rule's: most objects, perhaps
        for _ in range(ATTEMPTS - 1):
            with suppress(PreconditionFailed):
                return await self._try_to_end(target, until_us, take)
        return await self._try_to_end(target, until_us, take)

    async def _try_to_end(self, target: ObjectName, until_us: int, take: Take) -> str | None:
        """One attempt of `_settle`. Raises PreconditionFailed if the object or the settings change meanwhile."""
        store = self._store
        kept = await self._keeps_versions(target)
        version = await (
            store.versions.newest(target, certain=True) if kept else find_certainly(store.cluster, target.key)
        )
        entry = version.entry
        if version.degraded:
            raise Unavailable("too few devices that should have this object answer; retry")
        if entry is None:
            return None
        if entry.deleted:
            await store.list_again(version.key)  # whoever deleted it died before its row went
            return None
        rules = await self.current_rules(target.account, target.container)
        rule_id = self._ended_by(rules, target, version, until_us)
        if rule_id is None:
            return None
        is_copy = self._may_be_copy(target, version)
        # While versioning is suspended, the marker replaces a null version.
        is_lost = not is_version(name_of(version)) and store.containers.last_settings(target).versioning != ENABLED
        confirm = partial(self._confirm, target, rules, kept, version if is_copy and is_lost else None)
        if (is_lost or not kept) and await self._awaits_replication(target, object_info(entry)):
            return None
        if kept:
            await cover_version(store, target, version, confirm, {COVERS_COPY: "1"} if is_copy else None)
        else:
            await self._expiry.delete_version(version, entry, take, confirm)
        return rule_id

    async def _awaits_replication(self, target: ObjectName, info: ObjectInfo) -> bool:
        """Whether the version has yet to be replicated.

        As at AWS, no rule deletes what the other site still lacks. That holds during a pause too.
        """
        store, place = self._store, target[:2]
        links = [link.resumed() for link in (store.cached_settings(*place) or await store.settings(*place)).links]
        return bool(links) and await replication_status(store.containers, links, target.name, info) in (PENDING, FAILED)

    def _ended_by(self, rules: Rules, target: ObjectName, version: Version, until_us: int) -> str | None:
        """The rule by which a version has ended; None: there is none, or nothing to end."""
        if not version.live:
            return None
        assert version.entry is not None
        info = object_info(version.entry)
        if info.delete_marker:
            return None
        candidate = Candidate(target.name, info.size_bytes, info.modified_us, tags_of(info.metadata))
        found = ending(rules, candidate, self._day_us)
        return found.rule.id if found is not None and found.at_us <= until_us else None

    # ---------------------------------------------------------------------------------------------------------- versions

    async def _keeps_versions(self, target: ObjectName) -> bool:
        """Whether the bucket keeps versions, or did once."""
        try:
            return bool(await self._store.containers.versioning(target))
        except NoSuchContainer:
            return False

    async def _expire_versions(self, page: Page, account: str, bucket: bytes, until_us: int, take: Take) -> Page:
        """Delete covered versions and delete markers that ended, of the next names."""
        assert page.marker is not None
        rules = await self.current_rules(account, bucket)
        prefixes, marker = prefixes_of(rules, versions=True), page.marker[len(_IN_VERSIONS) :]
        try:
            found = await read_version_page(self._store.containers, account, bucket, prefixes, marker, PAGE)
        except NoSuchContainer:
            return page._replace(marker=None)
        if found is None:
            return page._replace(marker=_VERSIONS_DONE)
        due = due_versions(
            rules,
            found.items,
            found.behind,
            open_end=found.open_end,
            until_us=until_us,
            day_us=self._day_us,
            behind_us=found.behind_us,
        )
        expired, failed = await self._delete_versions(account, bucket, due, until_us, take)
        return page._replace(
            marker=_IN_VERSIONS + found.next_marker,
            row_count=page.row_count + found.row_count,
            expired=expired,
            failed=page.failed + failed + found.degraded,
        )

    async def _delete_versions(
        self, account: str, bucket: bytes, due: list[DueVersion], until_us: int, take: Take
    ) -> tuple[Mapping[str, int], int]:
        """Delete those that have ended; -> how many by which rule, and how many can't be deleted now."""
        expired: Counter[str] = Counter()
        failed = 0

        # The versions of a name share one lock on the devices, so they go one at a time.
        by_name: defaultdict[bytes, list[DueVersion]] = defaultdict(list)
        for version in due:
            by_name[version.name].append(version)

        async def settle(versions: list[DueVersion]) -> None:
            nonlocal failed
            for version in versions:
                await take()
                try:
                    by = await self._settle_version(ObjectName(account, bucket, version.name), version, until_us, take)
                    expired.update([by] if by is not None else [])
                except (NoSuchObject, ObjectLocked):
                    pass  # somebody else has deleted it; or it stays until another day
                except (StoreError, CorruptEntry):
                    failed += 1

        await for_each(by_name.values(), settle, CONCURRENCY)
        return expired, failed

    async def _settle_version(self, target: ObjectName, due: DueVersion, until_us: int, take: Take) -> str | None:
        """Delete a version if it has ended as it is now; -> by which rule. Raises StoreError, CorruptEntry."""
        rules = await self.current_rules(target.account, target.container)
        stored = stored_name(target, due.version)
        assert stored is not None
        version = await find_certainly(self._store.cluster, stored.key)
        if version.entry is None:
            return None
        if version.entry.deleted:
            await self._expiry.unlist_version(stored, version.entry.timestamp)  # its deleter died before its row went
            return None
        info = object_info(version.entry)
        query = ListQuery(prefix=target.name, limit=lines_needed(rules))
        listing = await list_versions(self._store.containers, target.account, target.container, query)
        newest = await self._store.versions.newest(target, certain=True)
        if listing.container.consistency.degraded or newest.degraded:
            raise Unavailable("too few devices that should know this object's versions answer; retry")
        lines = [item for item in listing.items if isinstance(item, ListedVersion) and item.name == target.name]
        if not lines or lines[0].version != version_id(name_of(newest)):
            raise Unavailable("the object's newest version is not listed yet; retry")
        candidate = Candidate(target.name, info.size_bytes, info.modified_us, tags_of(info.metadata))
        found = still_due(rules, due, candidate, lines, self._day_us)
        if found is None or found.at_us > until_us:
            return None
        if await self._awaits_replication(target, object_info(version.entry, version_id=due.version)):
            return None
        # Nothing is imported below a null version, so one that covers a copy is a client's.
        untouched = covers_copy(newest) or (is_version(name_of(newest)) and self._may_be_copy(target, newest))
        is_copy = untouched and self._may_be_copy(target, version)
        record = partial(store_receipt, self._store, version) if is_copy else None
        confirm = partial(self._confirm, target, rules, True)
        await self._expiry.delete_version(version, version.entry, take, confirm, record)
        return found.rule.id

    # ----------------------------------------------------------------------------------------------------------- uploads

    async def _abort_uploads(self, account: str, bucket: bytes, until_us: int, take: Take) -> Page:
        """Abort multipart uploads that have ended."""
        aborted: Counter[str] = Counter()
        failed = count = 0
        marker, truncated = b"", True
        while truncated:
            items, truncated = await self._uploads.list_markers(account, bucket, b"", marker)
            for item in items:
                marker = item.name
                count += 1
                key, upload_id = split_marker(item.name)
                for_upload = (key, initiated_us(upload_id), self._day_us)
                found = upload_ending(await self.current_rules(account, bucket), *for_upload)
                if found is None or found.at_us > until_us:
                    continue
                await take()
                found = upload_ending(await self.current_rules(account, bucket), *for_upload)
                if found is None or found.at_us > until_us:
                    continue
                try:
                    upload = await self._uploads.find(account, bucket, key, upload_id)
                    if upload is not None and await self._uploads.abort(upload):
                        aborted[found.rule.id] += 1
                except S3Error:
                    pass  # somebody is completing it
                except StoreError:
                    failed += 1
        return Page(b"", count, {}, aborted, failed)


def _meets(rule: Rule, first: bytes, last: bytes) -> bool:
    """Whether a rule can concern names from the first to the last."""
    prefix = rule.prefix.encode()
    return prefix <= last and (first <= prefix or first.startswith(prefix))
