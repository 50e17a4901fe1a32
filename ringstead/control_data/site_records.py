"""Remotes and replication rules in a backup.

Problem: a link's id names its queue and ledger, and belongs to one creation of its bucket. A restored bucket is another
creation, and is empty.

Idea: rules are saved without ids, and a restore registers them as new links. Each remote is a record of its own, so a
restore keeps the remotes that were added since.

Invariants:
- A bucket that a restore creates has an empty ledger, which is no evidence for any deletion at the target.
- The replication of server backups comes back paused and without deletions. Its target may be the only copy, and stays
  as it is while backups are recovered from it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import msgpack

from proxy.sites.registry import RECORD, Contents, LinkEntry, Remote
from proxy.store.backup_container import CONTAINER, backup_links, create_backup_container
from proxy.store.bucket_settings.site_rules import REPLICATION, Replication, pack, unpack
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore
from ringstead.control_data.archive import SavedRecord

REMOTES: Final = "remotes"
BACKUP_LINKS: Final = "backup-replication"
SITE_KINDS: Final = (REMOTES, BACKUP_LINKS)


async def read_sites(store: ObjectStore) -> list[SavedRecord]:
    """The remotes with their keys still encrypted, and where server backups go. Raises StoreError."""
    remotes = Contents.unpack((await store.records.read(RECORD)).data).remotes
    records = [SavedRecord(REMOTES, name, "", msgpack.packb(remote)) for name, remote in remotes.items()]
    for link in await backup_links(store):
        rules = tuple(replace(rule, enabled=False, delete_markers=False, deletions=False) for rule in link.rules)
        saved = without_ids(pack(Replication((replace(link, rules=rules),))))
        records.append(SavedRecord(BACKUP_LINKS, link.target, "", saved.encode()))
    return records


async def write_site(store: ObjectStore, record: SavedRecord) -> None:
    """Store one of those records. Raises StoreError."""
    if record.kind == REMOTES:
        remote = Remote(*msgpack.unpackb(record.data, use_list=False))
        projects = set(remote.projects)
        await store.records.change(RECORD, lambda data: Contents.unpack(data).with_remote(remote, projects).pack())
    else:
        await create_backup_container(store)
        others = [one for one in (await store.settings(RESERVED_ACCOUNT, CONTAINER)).links if one.target != record.name]
        links = (*others, *unpack(record.data.decode()).links)
        await write_links(store, RESERVED_ACCOUNT, CONTAINER, pack(Replication(links)))


def without_ids(item: str) -> str:
    """A bucket's replication rules as they are saved and compared."""
    replication = unpack(item)
    return pack(replace(replication, links=tuple(replace(link, id="", changed=0) for link in replication.links)))


async def write_links(store: ObjectStore, account: str, bucket: bytes, item: str) -> None:
    """Give a bucket these rules. Their targets are not asked: they may be down. Raises StoreError."""
    created, replication = (await store.settings(account, bucket)).created, unpack(item)
    entries = {one.target: LinkEntry(account, bucket, created, one.remote, one.bucket) for one in replication.links}

    def register(data: bytes | None) -> bytes:
        contents = Contents.unpack(data)
        return replace(contents, links={**contents.links, **{one.id: one for one in entries.values()}}).pack()

    await store.records.change(RECORD, register)
    changed = store.cluster.clock.stamp()
    links = tuple(replace(link, id=entries[link.target].id, changed=changed) for link in replication.links)
    await store.update_container(account, bucket, {REPLICATION: pack(replace(replication, links=links))})
    await store.records.change(RECORD, register)  # if its remote is missing, the daemon may have removed a new entry
