"""Ends a conflict between an object lock on some replicas and a newer entry without a ballot on others. Pure.

Problem: a device refuses a copy that would end its object lock. Then the lock or the newer entry is a failed write, and
without a decision the replicas stay different. That holds up the filling of disks and the end of ring changes.

Idea: entries with a ballot never conflict (storage_node.device.writes.retention). For the others:
- Newer metadata get the stronger lock. A failed request may appear later, and no acknowledged lock is lost.
- A deletion or overwrite that is older than the lock is withdrawn: the lock's writer would have seen it on a majority.
- A later one stands if more primaries hold it than refuse it, and is withdrawn otherwise.

Invariants: in doubt the locked version stays; an object that a handoff may have acknowledged is never withdrawn.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from replicator.copying.newest import ObjectPlan
from storage_node.device.writes.retention import lock_of, refuses_copy, with_compliance_of
from storage_node.wire.operations import ForgetObject, ObjectEntry, UpdateObject


def end_lock_conflict(
    hash_: bytes,
    key: bytes,
    plan: ObjectPlan,
    held: Mapping[int, ObjectEntry | None],
    primaries: Collection[int],
    now_us: int,
) -> dict[int, ForgetObject | UpdateObject] | None:
    """What each device has to do before `plan` can work. None: there is no conflict. Empty: it has to wait."""
    newest = plan.newest
    locked = {
        device: entry
        for device, _ in plan.copies
        if (entry := held[device]) is not None and refuses_copy(entry, newest, now_us)
    }
    if not locked:
        return None
    silent_count = len(set(primaries).difference(held))
    has_majority = len(plan.confirmed) > len(locked) + silent_count
    if all(entry.timestamp == newest.timestamp for entry in locked.values()):
        meta = newest.meta
        for entry in locked.values():
            meta = with_compliance_of(meta, entry.meta)
        # A failed COMPLIANCE must not make a longer GOVERNANCE irrevocable.
        if has_majority and lock_of(meta)[1] > max(lock_of(entry.meta)[1] for entry in locked.values()):
            return _forget(hash_, key, locked)
        return dict.fromkeys(plan.holders, UpdateObject(hash_, key, newest.timestamp, newest.meta_timestamp + 1, meta))
    # The tombstone of an expired object is stamped one step after its data, so its time says nothing.
    is_older = any(entry.timestamp + 1 < newest.timestamp < entry.meta_timestamp for entry in locked.values())
    if has_majority and not is_older:
        return _forget(hash_, key, locked)
    may_be_acknowledged = not newest.deleted and not plan.confirmed.issuperset(plan.holders)
    if may_be_acknowledged or not (is_older or len(locked) >= len(plan.confirmed) + silent_count):
        return {}
    return _forget(hash_, key, dict.fromkeys(plan.holders, newest))


def _forget(hash_: bytes, key: bytes, entries: Mapping[int, ObjectEntry]) -> dict[int, ForgetObject | UpdateObject]:
    return {device: ForgetObject(hash_, key, *entry[:2]) for device, entry in entries.items()}
