"""Whether new metadata has rescued an expired object.

Problem: the expirer's deletion may have failed after it reached one replica. New metadata is then accepted by the other two.
It makes no new version, so the tombstone still wins when the replicas meet, and the object is lost after all.

Idea: ask every primary afterwards. One that has the new metadata had no tombstone and no lock when it took it, and whoever
locks it later sees the new time. If a primary can't tell, the answer is degraded.

Rejected: writing the object anew, which copies up to 5 GiB for a POST; refusing while a device is down, which lets the
expirer win.

Invariant: a rescue that is acknowledged and not degraded is not undone by the expirer.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio

from proxy.store.model import DEGRADED, NoSuchObject, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.everyone import ANSWERED, ask_all
from proxy.store.version_names import NULL, stored_name
from storage_node.wire.operations import Found, GetObject

_WAITS_S: Final = (0.0, 0.005, 0.02, 0.1)
"""Before each look. The write was acknowledged by a majority, and may still be on its way to the last primary."""


async def confirmed_rescue(cluster: Cluster, target: ObjectName, updated: ObjectInfo) -> ObjectInfo:
    """`updated`, degraded unless every primary has it. Raises NoSuchObject if one has deleted the object."""
    key = (stored_name(target, updated.version or NULL) or target).key
    placement = cluster.place(key)
    state = updated.timestamp, updated.meta_timestamp
    for wait_s in _WAITS_S:
        await trio.sleep(wait_s)
        try:
            answers = await ask_all(placement.primaries, GetObject(placement.hash, key, False), ANSWERED)
        except Unavailable:
            break
        entries = [answer.entry for _, answer in answers if isinstance(answer, Found) and answer.entry is not None]
        if any(entry.deleted and entry.timestamp > updated.timestamp for entry in entries):
            raise NoSuchObject("the object has expired")
        if sum((entry.timestamp, entry.meta_timestamp) >= state for entry in entries) == len(answers):
            return updated
    return replace(updated, consistency=DEGRADED)
