"""Ends a conflict between an object lock on some replicas and a newer entry without a ballot on others. Pure.

Problem: a device refuses a copy that would end its object lock. Then the lock or the newer entry is a failed write, and
without a decision the replicas stay different. That holds up the filling of disks and the end of ring changes.

Idea: entries with a ballot never conflict (storage_node.device.writes.retention). For the others:
- Newer metadata get the stronger lock. A failed request may appear later, and no acknowledged lock is lost.
- A newer deletion or overwrite stands if more primaries hold it than refuse it. Otherwise it is withdrawn. An acknowledged
  lock is on a majority that has refused the deletion, and an acknowledged deletion is on a majority too.

Invariant: while the conflict lasts, the newer entry is copied to no further device. So a new disk does not tip the count.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from replicator.copying.newest import ObjectPlan
from storage_node.device.writes.retention import refuses_copy, with_compliance_of
from storage_node.wire.operations import Entry, ForgetObject, UpdateObject


def end_lock_conflict(
    hash_: bytes,
    key: bytes,
    plan: ObjectPlan,
    held: Mapping[int, Entry | None],
    primaries: Collection[int],
    now_us: int,
) -> dict[int, ForgetObject | UpdateObject] | None:
    """What each device has to do before `plan` can work. None: there is no conflict. Empty: wait for silent devices."""
    newest = plan.newest
    locked = {
        device: entry
        for device, _ in plan.copies
        if (entry := held[device]) is not None and refuses_copy(entry, newest, now_us)
    }
    if not locked:
        return None
    if all(entry.timestamp == newest.timestamp for entry in locked.values()):
        meta = newest.meta
        for entry in locked.values():
            meta = with_compliance_of(meta, entry.meta)
        return dict.fromkeys(plan.holders, UpdateObject(hash_, key, newest.timestamp, newest.meta_timestamp + 1, meta))
    silent_count = len(set(primaries).difference(held))
    if len(plan.confirmed) > len(locked) + silent_count:
        losers = locked
    elif len(locked) >= len(plan.confirmed) + silent_count:
        losers = dict.fromkeys(plan.holders, newest)
    else:
        return {}
    return {device: ForgetObject(hash_, key, entry.timestamp, entry.meta_timestamp) for device, entry in losers.items()}
