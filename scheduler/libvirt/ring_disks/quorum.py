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
    """Tell whether these stores are a majority of the record's members.

    While a replacement has four members, they must be a majority both of the old and of the new three. The two that stay
    are enough.
    """
    if len(record.members) <= COPIES:
        return is_majority(stores, record.members)
    old = [member for member in record.members if member != record.incoming]
    new = [member for member in record.members if member != record.outgoing]
    return is_majority(stores, old) and is_majority(stores, new)


def newest(statuses: Iterable[Status]) -> Status | None:
    """Return the copy with the latest epoch and record, which need not be good enough. None if none has a record."""

    def rank(status: Status) -> tuple[int, int, bool, bool, bool, int]:
        """Return a copy's sort key. The newest has the highest."""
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
    """Return a copy with every flushed write and the newest record. None if these copies are too few to tell.

    Restored copies count only if all members answer: then nobody has anything better.
    """
    voters = {each.store: each for each in statuses if each.votes}
    best_voter = newest(voters.values())
    if best_voter is not None and best_voter.record is not None and has_quorum(voters, best_voter.record):
        return best_voter
    best = newest(statuses)
    if best is None or best.record is None:
        return None
    with_record = {each.store for each in statuses if each.record is not None}
    return best if with_record.issuperset(best.record.members) else None


def next_members(record: Record, current: Collection[str]) -> Record:
    """Return the record after the next step of a replacement, or unchanged if these current copies allow none.

    The first step adds the incoming store as a fourth member. The second drops the outgoing one, or the incoming one if
    that is no longer current.
    """
    if len(record.members) > COPIES:
        leaving = record.outgoing if record.incoming in current else record.incoming
        changed = record.with_stores(tuple(member for member in record.members if member != leaving))
    elif record.incoming in current:
        changed = record.with_stores(record.stores, record.incoming, record.outgoing)
    else:
        return record
    return changed if has_quorum(current, changed) else record


def may_remove(copy: Status, answers: Mapping[str, Status]) -> bool:
    """Tell whether a store may delete its copy, because the set is deleted or has gone on without it.

    `answers` are by store. The result holds only if the copy has promised nothing since, for a later writer that wants the
    store again needs its promise first.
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
