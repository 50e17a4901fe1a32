"""Buckets in a backup: their names and settings, without objects.

Problem: S3 clients copy objects back after a loss, but not policies, lifecycle rules, encryption or object lock.

Idea: all settings are the container's metadata, which is saved as it is. A restore also makes what lies beside it: the claim
on the S3 name, the schedule of inventories, and the links to other sites. A bucket's creation and number of objects are
saved too, only so that a restore can say what is lost.

Invariants:
- Versioning and object lock of a bucket that exists are never changed: its versions depend on them.
- A migration is not resumed. What clients deleted during it is not in the backup, and would come back.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from proxy.s3.buckets.inventory import INVENTORY, SCHEDULE
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.object_lock import OBJECT_LOCK
from proxy.store.bucket_settings.settings import ENABLED, MIGRATED, REPOSITORY, SOURCE, SWIFT_VERSIONING, VERSIONING
from proxy.store.bucket_settings.site_rules import REPLICATION, unpack
from proxy.store.listings.catalogs import is_live, items_of
from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListedContainer, ListQuery, Metadata, NoSuchAccount, Unavailable
from proxy.store.names import CONTAINER, ObjectName, accounts_of, container_key
from proxy.store.store import ObjectStore
from proxy.swift.versions.totals import mark_account
from ringstead.control_data.archive import SavedRecord
from ringstead.control_data.site_records import without_ids, write_links
from storage_node.wire.operations import Catalog

BUCKETS: Final = "buckets"
"""The kind of record. Its name is PROJECT/BUCKET."""
BUCKET_KINDS: Final = (BUCKETS, "service-containers")
"""The kinds for a project's own account and for its service account, in the order of `accounts_of`."""


async def read_buckets(store: ObjectStore, project: str) -> list[SavedRecord]:
    """The records of a project's buckets. Raises StoreError."""
    claims, records = BucketNames(store, store.now_us), []
    for kind, account in zip(BUCKET_KINDS, accounts_of(project), strict=True):
        for bucket in await _names(store, account):
            if (catalog := await _catalog(store, account, bucket)) is not None:
                saved = {
                    "settings": _settings_of(catalog),
                    "claimed": await claims.owner(bucket) == account,
                    "created": catalog.created_timestamp,
                    "objects": catalog.object_count,
                }
                records.append(SavedRecord(kind, f"{project}/{bucket.decode()}", "", json.dumps(saved).encode()))
    return records


async def write_bucket(store: ObjectStore, record: SavedRecord) -> None:
    """Create a bucket, or reset its settings. A project that has taken the S3 name since keeps it. Raises StoreError."""
    project, _, name = record.name.partition("/")
    account = accounts_of(project)[BUCKET_KINDS.index(record.kind)]
    bucket, saved = name.encode(), json.loads(record.data)
    await store.create_account(account, {})
    if saved["settings"].get(SWIFT_VERSIONING) == ENABLED:
        await mark_account(store, account)
    if saved["claimed"]:
        await BucketNames(store, store.now_us).claim(bucket, account)
    present = await _catalog(store, account, bucket)
    changes = saved["settings"] if present is None else _changes(_settings_of(present), saved["settings"])
    for item in changes:
        if item.startswith(INVENTORY):
            row = ObjectName(account, bucket, item.removeprefix(INVENTORY).encode()).key
            await RowTable(store.containers, SCHEDULE).put(row, b"%d" % store.now_us())
    links = changes.pop(REPLICATION) if changes.get(REPLICATION) else ""
    await store.create_container(account, bucket, changes)  # late: an interrupted restore finds this step still to do
    if links:
        await write_links(store, account, bucket, links)


def would_change(present: bytes, saved: bytes) -> bool:
    """Whether restoring the second record's data changes the bucket that the first describes."""
    return bool(_changes(json.loads(present)["settings"], json.loads(saved)["settings"]))


@dataclass(frozen=True, slots=True)
class LostBucket:
    """A bucket that was created anew, and has fewer objects than at the backup.

    object_count   how many it had; None if the backup is of an earlier release, and does not say
    targets        where it is replicated to, as REMOTE/BUCKET
    repository     the id of the database instance whose backups it held
    """

    project: str
    name: str
    object_count: int | None
    targets: tuple[str, ...] = ()
    repository: str = ""


def lost_buckets(saved: Iterable[SavedRecord], present: Iterable[SavedRecord]) -> list[LostBucket]:
    """Compare a backup's buckets with the store's. Pure."""
    now = {(one.kind, one.name): json.loads(one.data) for one in present if one.kind in BUCKET_KINDS}
    lost = []
    for one in (one for one in saved if (one.kind, one.name) in now):
        then, bucket = json.loads(one.data), now[one.kind, one.name]
        if then.get("created") != bucket["created"] and bucket["objects"] < then.get("objects", 1):
            settings = then["settings"]
            links = unpack(settings[REPLICATION]).links if settings.get(REPLICATION) else ()
            project, _, name = one.name.partition("/")
            targets = tuple(link.target for link in links)
            lost.append(LostBucket(project, name, then.get("objects"), targets, settings.get(REPOSITORY, "")))
    return lost


def _changes(present: Metadata, saved: Metadata) -> dict[str, str]:
    items = {*present, *saved} - {VERSIONING, SWIFT_VERSIONING, OBJECT_LOCK}
    return {item: saved.get(item, "") for item in items if present.get(item) != saved.get(item)}


async def _catalog(store: ObjectStore, account: str, bucket: bytes) -> Catalog | None:
    catalog = await store.certain_catalog(CONTAINER, container_key(account, bucket))
    return catalog if catalog is not None and is_live(catalog) else None


def _settings_of(catalog: Catalog) -> Metadata:
    items = {item: value for item, value in items_of(catalog).items() if item not in (SOURCE, MIGRATED)}
    return {**items, REPLICATION: without_ids(items[REPLICATION])} if REPLICATION in items else items


async def _names(store: ObjectStore, account: str) -> list[bytes]:
    names: list[bytes] = []
    while True:
        try:
            page = await store.list_containers(account, ListQuery(marker=names[-1] if names else b""))
        except NoSuchAccount:
            return []
        if page.account.consistency.degraded:
            raise Unavailable("the list of buckets may be out of date; `ringstead status` says which devices are down")
        names += [item.name for item in page.items if isinstance(item, ListedContainer)]
        if not page.truncated:
            return names
