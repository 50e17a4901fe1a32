"""Compares a bucket with its target, for people. The ledger only says where a copy should be; the target is asked."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from enum import StrEnum
from typing import NamedTuple

from proxy.migration.history import SourceRow
from proxy.s3.request.tags import parse_tag_document, unpack_tags
from proxy.sites.errors import SiteError
from proxy.sites.headers import locks_in
from proxy.sites.history import read_history
from proxy.sites.key_sync import LOST
from proxy.sites.listings import walk, walk_copies
from proxy.sites.plan import Item, came_from, wanted
from proxy.sites.status import FAILURES_SHOWN
from proxy.sites.target import Listed, Target, doubted
from proxy.sites.upload import stored_by
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import TAGGING
from proxy.store.replica_marks import stronger_locks
from proxy.store.sites.ledger import Copy, Ledger
from proxy.store.version_names import NULL, parse_id


class Finding(StrEnum):
    """How a version compares."""

    SAME = "same"
    MISSING = "missing"
    DELETING = "being deleted"
    """Only a repair finds this: the target has deleted it, and a rule there has yet to replicate its deletion."""
    CONTENT = "other content"
    METADATA = "other metadata"
    TAGS = "other tags"
    LOCKS = "weaker lock"
    NOT_CURRENT = "not current"
    EXTRA = "only at target"


class Compared(NamedTuple):
    key: bytes
    version_id: str
    finding: Finding


async def compare(
    link: Link, ledger: Ledger, target: Target, *, deep: bool, repair: bool = False
) -> AsyncGenerator[Compared]:
    """Each version of both sides. `deep` also asks for headers, tags and locks. Raises SiteError, StoreError.

    `repair` marks in the ledger what the daemon's next comparison would not send by itself.
    """
    async with aclosing(walk(link, ledger, target)) as keys:
        async for key, rows in keys:
            history = await read_history(target.store, ledger, target.name_of(key))
            left, items = {row.version_id: row for row in rows}, target.expected(key, wanted(link, key, history))
            for item in items:
                if target.key_obstacle(key):
                    yield Compared(key, item.info.version, Finding.MISSING)
                    continue
                ids = target.ids_of(item.copy or Copy(item.version, item.written))
                if target.state.id and ids[-1] not in left and NULL in left and left[NULL].etag == item.info.etag:
                    ids = [NULL]  # this is the copy of a null version
                listed = [left.pop(one, None) for one in ids]
                row = listed[-1] or await _unlisted(target, key, ids[-1]) if ids else None
                finding = _by_listing(item, row, rows if item is items[-1] else (), came_from(target.state, item.info))
                if deep and row is not None and finding is Finding.SAME and not row.delete_marker:
                    finding = await _by_metadata(target, key, item, row.version_id)
                if repair:
                    finding = await _repair(ledger, target, key, item, finding)
                yield Compared(key, item.info.version, finding)
            for version_id in left:
                yield Compared(key, version_id, Finding.EXTRA)


async def note_lost_copies(link: Link, ledger: Ledger, target: Target) -> None:
    """Note as failed the first keys whose copies the target no longer has. Raises SiteError, StoreError.

    Much cheaper than `compare`: it reads an object only if the target's listing lacks a row of the ledger.
    """
    failed_count = 0
    async with aclosing(walk_copies(link, ledger, target)) as keys:
        async for key, listed, copies in keys:
            if all(copy.deleted or target.lists(copy, listed) for copy in copies):
                continue
            if reason := await _doubt_lost(link, ledger, target, key, listed):
                await ledger.fail(key, reason, target.store.now_us())
                failed_count += 1
                if failed_count == FAILURES_SHOWN:
                    return


async def _doubt_lost(link: Link, ledger: Ledger, target: Target, key: bytes, listed: Listed) -> str:
    """Why the key is not in sync; empty if it is."""
    reason = ""
    history = await read_history(target.store, ledger, target.name_of(key))
    for item in target.expected(key, wanted(link, key, history)):
        if obstacle := target.key_obstacle(key):
            return obstacle
        copy = item.copy
        if copy is None or copy.refill_permit or target.lists(copy, listed) or await target.has(key, item, copy):
            continue
        if await ledger.copy_of(key, item.version) == copy:  # else the daemon has replaced or deleted it meanwhile
            await ledger.record(key, doubted(target.state, item, copy))
            reason = LOST
    return reason


async def _repair(ledger: Ledger, target: Target, key: bytes, item: Item, finding: Finding) -> Finding:
    if finding in (Finding.MISSING, Finding.CONTENT) and came_from(target.state, item.info):
        if not (permit := await target.ask_permit(key, item)):
            return Finding.DELETING
        await ledger.record(key, doubted(target.state, item, None).gone_at_origin(permit))
    elif finding is Finding.MISSING and item.copy is not None and await target.is_deleting(key, item):
        return Finding.DELETING
    await mark_outdated(ledger, Compared(key, item.info.version, finding))
    return finding


async def mark_outdated(ledger: Ledger, compared: Compared) -> None:
    """Have the daemon's next comparison send a version's tags and locks again. It finds missing versions by itself."""
    if compared.finding in (Finding.METADATA, Finding.TAGS, Finding.LOCKS):
        copy = await ledger.copy_of(compared.key, parse_id(compared.version_id))
        if copy is not None:
            await ledger.record(compared.key, copy._replace(updated=0, locks={}))


async def _unlisted(target: Target, key: bytes, version_id: str) -> SourceRow | None:
    reply = await target.head(key, version_id)
    if reply is None:
        return None
    size_bytes = int(reply.headers.get("content-length", "0"))
    return SourceRow("", version_id, 0, stored_by(reply).etag, size_bytes, delete_marker=reply.status != 200)


def _by_listing(item: Item, row: SourceRow | None, rivals: Sequence[SourceRow], is_replica: bool) -> Finding:
    """`rivals`: all rows of the key, if this version should be the current one. `is_replica`: it came from the target."""
    if row is None:
        return Finding.MISSING
    info = item.info
    etags = (info.etag, item.copy.remote_etag if item.copy else "")
    if is_replica and "-" in info.etag and "-" in row.etag:  # a static large object may have come in other parts
        etags = (info.etag, row.etag)
    same = row.delete_marker if info.delete_marker else row.size_bytes == info.size_bytes and row.etag in etags
    if not same:
        return Finding.CONTENT
    covered = row in rivals and any(one.latest and one.etag != row.etag for one in rivals)
    return Finding.NOT_CURRENT if covered else Finding.SAME


async def _by_metadata(target: Target, key: bytes, item: Item, version_id: str) -> Finding:
    info, reply = item.info, await target.head(key, version_id)
    if reply is None:
        return Finding.MISSING
    try:
        if not target.has_same_description(info, reply):
            return Finding.METADATA
    except SiteError:  # S3 can't hold this metadata
        return Finding.METADATA
    if stronger_locks(locks_in(reply.headers), info.metadata, target.store.now_us()):
        return Finding.LOCKS
    version = {"versionId": version_id} if target.state.versioning else {}
    tags = parse_tag_document((await target.client.request("GET", key, {"tagging": "", **version})).body)
    return Finding.SAME if sorted(unpack_tags(info.metadata.get(TAGGING, ""))) == list(tags) else Finding.TAGS
