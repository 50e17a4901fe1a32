"""Decides whether another site may send back a version that it got from this bucket.

Problem: a bucket that was emptied by mistake needs its versions back. But the other site can't tell a mistake from a
deletion that is still on its way there, and a repeated upload could undo a later deletion.

Idea: an operator's repair first asks here for a *permit*, which is the timestamp of the version's tombstone. There is none
while a link of this bucket still has to pass the deletion on. The upload carries the permit, and a later tombstone refuses
it. No clock of the other site is involved. A comparison asks too, before it sends a lost copy of its own version again.

Rejected: sending versions back in every comparison. With a rule in each direction, that would undo all deletions daily.

Invariant: a refill undoes only a deletion that was made before its permit, and that no link is still replicating.
"""

from __future__ import annotations

from typing import Final

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.imported import deleted_at
from proxy.store.listings.containers import Containers
from proxy.store.names import ObjectName
from proxy.store.sites.changes import ChangeKind
from proxy.store.sites.ledger import Ledger, failure_in
from storage_node.timestamp import microseconds

_QUEUED_WITHIN_US: Final = 60_000_000
"""A deletion's row is stamped so soon after its tombstone."""


async def refill_permit(
    containers: Containers, settings: ContainerSettings, key: bytes, written: int, *, delete_marker: bool
) -> int:
    """The permit for the version that was written at that timestamp, or 0. Raises Unavailable."""
    deleted = await deleted_at(containers, ObjectName(settings.account, settings.container, key), written)
    for link in settings.links:
        rule = link.resumed().deletion_rule(key)
        follows = rule.deletions or (rule.delete_markers and (delete_marker or not settings.versioning))
        if follows and await _is_deleting(Ledger(containers, link.id), key, written, deleted):
            return 0
    return max(deleted, 1)


async def _is_deleting(ledger: Ledger, key: bytes, written: int, deleted: int) -> bool:
    """A change is noted in the ledger or as failed before it leaves the queue, so the queue is read first."""
    oldest = await ledger.queue.page(1)
    if deleted and oldest and microseconds(oldest[0].timestamp) < microseconds(deleted) + _QUEUED_WITHIN_US:
        return True
    failure = await ledger.failures.get(key)
    if failure and any((one.kind, one.written) == (ChangeKind.DELETED, written) for one in failure_in(failure).changes):
        return True
    copies = [await ledger.copy_of(key, version) for version in (written, 0)]
    return any(copy and copy.written == written and (copy.deleted or deleted) for copy in copies)
