"""Objects that a deleted container left behind: removed once it is certain that nobody was told of them.

Problem: a proxy that died between an object and its row leaves an object that its container does not know. The container can
be deleted, and the object stays: no request finds it (proxy.store.listings.containers), and its bytes are lost to everybody.

Idea: the auditor meets it, as any object without a row. It goes only if all of this holds:

- it names the container that it was written to, and that one is no more, or another has taken its name;
- every device of the cluster has answered, and none has a row of it: not even a handoff that took a row for devices that
  were away, for a client that was told so;
- it is older than any request that may still be about to write its row.

It is deleted as what has expired: this very version, on a majority, stamped right behind it, so that any later write wins.

Invariant: nothing goes for want of an answer, nor what an earlier version of the proxy wrote, which names no container.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from proxy.removal.expiry import Expiry
from proxy.store.entry import object_info
from proxy.store.listings.catalogs import catalogs_in, is_live
from proxy.store.listings.containers import is_listed, row_question
from proxy.store.listings.pending.entries import has_pending
from proxy.store.model import PreconditionFailed
from proxy.store.names import CONTAINER, ObjectName, container_key, split_object_key
from proxy.store.replicas.newest import find_certainly
from proxy.store.replicas.quorum import Gather
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds, wall_clock_us

AGE_S: Final = 3_600.0
"""Far longer than a request can take between an object and its row, and than clocks disagree."""


async def remove_orphan(
    store: ObjectStore, key: bytes, now_us: Callable[[], int] = wall_clock_us, age_s: float = AGE_S
) -> bool:
    """Remove the object with this key if a deleted container left it; whether that was done. Raises StoreError."""
    version = await find_certainly(store.cluster, key)
    entry = version.entry
    if entry is None or entry.deleted:
        return False
    home = object_info(entry).container_timestamp
    written_us = microseconds(max(entry.timestamp, entry.meta_timestamp))
    if not home or now_us() - written_us < age_s * 1_000_000:
        return False
    target = ObjectName(*split_object_key(key))
    catalog = await store.certain_catalog(CONTAINER, container_key(target.account, target.container))
    if catalog is None or (is_live(catalog) and home >= catalog.created_timestamp):
        return False
    if not await _known_nowhere(store, target, entry.timestamp):
        return False
    try:
        await Expiry(store, now_us).delete_version(version, entry, trio.lowlevel.checkpoint)
    except PreconditionFailed:
        return False  # it was overwritten in this moment
    return True


async def _known_nowhere(store: ObjectStore, target: ObjectName, timestamp: int) -> bool:
    """Whether every device has answered, and their rows do not list that version or one that it replaced."""
    key = container_key(target.account, target.container)
    question = row_question(store.cluster.place(key).hash, key, target.name)
    replicas = list(store.cluster.replicas.values())
    gather = Gather(len(replicas))
    for replica in replicas:
        gather.ask(replica, question)
    await gather.wait()
    if has_pending(key, catalogs_in(gather.answers)):  # an entry may stand for its row
        store.catalogs.pending.clear_later(key)
        return False
    return (
        gather.good == len(replicas)
        and not gather.filling
        and not is_listed((answer for _, answer in gather.answers), timestamp)
    )
