"""Brings an account's totals up to date, in tests that run no daemons."""

from __future__ import annotations

from proxy.store.model import ListQuery
from proxy.store.names import ACCOUNT, CONTAINER, account_key, container_key
from proxy.store.replicas.quorum import write
from proxy.store.store import ObjectStore
from replicator.daemons.totals import wanted_row
from storage_node.wire.operations import PutRow


async def update_totals(store: ObjectStore, account: str) -> None:
    """Write the row of each container as the updater would."""
    cluster, key = store.cluster, account_key(account)
    placement = cluster.place(key)
    for row in await store.list_rows(ACCOUNT, key, ListQuery()):
        catalog = await store.certain_catalog(CONTAINER, container_key(account, row.name))
        _, *said = wanted_row([catalog])
        stamp = cluster.clock.stamp()
        await write(cluster, placement, PutRow(ACCOUNT, placement.hash, row.name, row.timestamp, stamp, *said))
