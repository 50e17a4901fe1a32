"""Which copy is right, who the members are, and which copy may go. Pure.

Invariants:
- An epoch is established once a majority of the members has joined it. Every copy that joined it is needed for each
  acknowledgement in it. So any majority has a copy with every flushed write, and it is one that joined the highest epoch.
- The members change only in an established epoch, and through a record that needs majorities of the old and the new set.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from scheduler.drivers.replication import COPIES
from scheduler.libvirt.ring_disks.record import Record, Status


def is_majority(stores: Collection[str], members: Collection[str]) -> bool:
    """Whether these stores include more than half of the members."""
    return 2 * sum(member in stores for member in members) > len(members)


def has_quorum(stores: Collection[str], record: Record) -> bool:
    """During a replacement, a majority both of the old and of the new members. The two that stay are enough."""
    leaving = (record.incoming, record.outgoing) if len(record.members) > COPIES else ("",)
    return all(is_majority(stores, [each for each in record.members if each != left]) for left in leaving)


def newest(statuses: Iterable[Status]) -> Status | None:
    """The best of these copies, which need not be good enough. None if all are empty."""

    def rank(status: Status) -> tuple[int, int, bool, bool, bool, int]:
        assert status.record is not None
        return (
            status.joined,
            status.record.version,
            status.votes,
            status.is_doubtful,
            status.is_intact,
            status.write_count,
        )

    return max((each for each in statuses if each.record is not None), key=rank, default=None)


def choose_source(statuses: Collection[Status]) -> Status | None:
    """A copy with every flushed write and the newest record. None if these copies are too few to tell.

    Restored copies count only if all members answer: then nobody has anything better.
    """
    voters = {each.store: each for each in statuses if each.votes}
    best = newest(voters.values())
    if best is not None and best.record is not None and has_quorum(voters, best.record):
        return best
    best, filled = newest(statuses), {each.store for each in statuses if each.record is not None}
    return best if best is not None and best.record is not None and filled.issuperset(best.record.members) else None


def next_members(record: Record, current: Collection[str]) -> Record:
    """The next step of a replacement, if these current copies allow one."""
    if len(record.members) > COPIES:
        leaving = record.outgoing if record.incoming in current else record.incoming
        changed = record.with_stores(tuple(member for member in record.members if member != leaving))
    elif record.incoming in current:
        changed = record.with_stores(record.stores, record.incoming, record.outgoing)
    else:
        return record
    return changed if has_quorum(current, changed) else record


def may_remove(copy: Status, answers: Mapping[str, Status]) -> bool:
    """Whether a store may delete its copy, provided that this has promised nothing since. `answers` are by store.

    A later writer that wants the store again needs its promise first.
    """
    own = copy.record
    if own is not None and own.is_deleted:
        others = [answers.get(store) for store in (*own.stores, *own.former)]
        if all(each is not None and not each.needs_tombstone for each in others):
            return True
    best = newest(each for each in answers.values() if each.votes)
    if best is None or best.record is None:
        return False
    is_left_out = copy.store not in best.record.stores and best.joined > copy.promised
    cannot_store_tombstone = best.record.is_deleted and own is None and bool(copy.problem)
    if not (is_left_out or cannot_store_tombstone):
        return False
    agreeing = [store for store, each in answers.items() if (each.joined, each.record) == (best.joined, best.record)]
    return has_quorum(agreeing, best.record)
