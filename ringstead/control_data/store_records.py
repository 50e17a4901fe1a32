"""The store's records that a backup holds: users, projects and their quotas, keys, nodes, storage policies, event targets,
the settings of alerts, remotes, the defaults for CORS and encryption, and buckets.

They are copied as they are stored, with their secrets still encrypted. Queues, logs and images are left out:
they belong to the objects.

Invariant: an answer that may be out of date is an error. A backup is complete or is not made.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from typing import Final

from proxy.identity.profiles import DEFAULT_PROJECT
from proxy.identity.registry import RegistryStore
from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, is_account_quota
from proxy.store.events.targets import Target
from proxy.store.model import (
    Consistency,
    ListedObject,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    PolicyRefused,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT, ObjectName, accounts_of
from proxy.store.storage_classes.policy_registry import RECORD as POLICY_RECORD
from proxy.store.storage_classes.policy_table import pack_table, unpack_table
from proxy.store.store import ObjectStore
from ringstead.control_data.archive import SavedRecord
from ringstead.control_data.bucket_records import BUCKET_KINDS, read_buckets, write_bucket
from ringstead.control_data.site_records import SITE_KINDS, read_sites, write_site

KEYRING: Final = "keys"
NODES: Final = "nodes"
POLICIES: Final = "storage-policies"
OBJECTS: Final = (
    "users",
    "iam",
    "access-keys",
    "registry",
    "console-profiles",
    "default-cors",
    "alerts",
    "control-backups",
    KEYRING,
    "default-encryption",
    NODES,
    POLICIES,
)
"""Users come before their access keys, so that a user who is added meanwhile is saved whole or not at all."""
EVENT_TARGETS: Final = "event-targets"
TABLES: Final = (EVENT_TARGETS,)
"""Kinds that are rows without objects."""
QUOTAS: Final = "storage-quotas"
"""By project. They are kept in the metadata of its account, not in the reserved one."""
QUOTA_KINDS: Final = (QUOTAS, "service-quotas")
"""The kinds for a project's own account and for its service account, in the order of `accounts_of`."""


async def read_records(store: ObjectStore) -> list[SavedRecord]:
    """Read the store's internal records for a backup. Raises StoreError."""
    records = []
    for kind in OBJECTS:
        with suppress(NoSuchContainer):
            records += await _read_objects(store, kind)
    rows = await store.events.targets.rows()
    records += [SavedRecord(EVENT_TARGETS, row.name.decode(), "", bytes(row.payload)) for row in rows]
    records += await read_sites(store)
    of_users = (one.name.partition(":")[0] for one in records if one.kind == "users")
    for project in sorted({DEFAULT_PROJECT, *of_users, *(await RegistryStore(store).read()).projects}):
        records += [*await _read_quotas(store, project), *await read_buckets(store, project)]
    return records


async def write_record(store: ObjectStore, record: SavedRecord) -> None:
    """Store one. A keyring is merged with the present one, whose newer keys objects may need. Raises StoreError."""
    container, name = _container(record.kind), record.name.encode()
    if record.kind == KEYRING:
        await store.keys.restore(record.data)
    elif record.kind in QUOTA_KINDS:
        await store.create_account(accounts_of(record.name)[QUOTA_KINDS.index(record.kind)], json.loads(record.data))
    elif record.kind in BUCKET_KINDS:
        await write_bucket(store, record)
    elif record.kind in SITE_KINDS:
        await write_site(store, record)
    elif record.kind == POLICIES:
        await store.records.change(POLICY_RECORD, partial(with_saved_policies, saved=record.data), record.content_type)
    elif record.kind == EVENT_TARGETS:
        await store.events.targets.put(Target.unpack(record.data))
    else:
        target = ObjectName(RESERVED_ACCOUNT, container, name)
        await store.records.change(target, lambda _: record.data, record.content_type)


def with_saved_policies(present: bytes | None, saved: bytes) -> bytes:
    """The table of storage policies, with those of a backup whose name and storage class are free."""
    if present is None:
        return saved
    table, earlier = unpack_table(present), unpack_table(saved)
    for policy in earlier.policies:
        with suppress(PolicyRefused):
            table = table.with_policy(policy, earlier.class_of(policy))
    return pack_table(table)


async def _read_objects(store: ObjectStore, kind: str) -> list[SavedRecord]:
    records, query = [], ListQuery()
    while True:
        page = await store.list_objects(RESERVED_ACCOUNT, _container(kind), query)
        _require(page.container.consistency)
        for name in (item.name for item in page.items if isinstance(item, ListedObject)):
            with suppress(NoSuchObject):
                info, data = await store.read_object(RESERVED_ACCOUNT, _container(kind), name)
                _require(info.consistency)
                records.append(SavedRecord(kind, name.decode(), info.content_type, bytes(data)))
        if not page.truncated:
            return records
        query = ListQuery(marker=page.next_marker)


async def _read_quotas(store: ObjectStore, project: str) -> list[SavedRecord]:
    records = []
    for kind, account in zip(QUOTA_KINDS, accounts_of(project), strict=True):
        metadata = await store.account_metadata(account) or {}
        limits = {item: metadata.get(item, "") for item in (*ACCOUNT_QUOTA, *filter(is_account_quota, metadata))}
        if any(limits.values()):
            records.append(SavedRecord(kind, project, "", json.dumps(limits).encode()))
    return records


def _container(kind: str) -> bytes:
    return b"\x00" + kind.encode()


def _require(consistency: Consistency) -> None:
    if consistency.degraded:
        raise Unavailable("the records may be out of date; `ringstead status` says which devices are down or filling")
