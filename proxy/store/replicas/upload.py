"""Uploads of large replicated objects: the same bytes go to each primary, or to a handoff in its place.

Invariant: the upload goes on, and commits, only with a majority in each ring in force.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import trio

from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import LOST, Waiter, WriteResult
from proxy.store.replicas.sender import COMMIT_TIMEOUT_S, Sender, Target
from proxy.store.replicas.sender import ROUND_BYTES as ROUND_BYTES
from proxy.store.replicas.sender import SMALL_BYTES as SMALL_BYTES
from proxy.store.replicas.sender import STALL_S as STALL_S
from proxy.store.replicas.sender import Encrypting as Encrypting
from storage_node.wire.bulk import CHUNK_BYTES, Block, make_block
from storage_node.wire.client import BulkFailed, PutBlobHeader
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import Status, Written
from storage_node.wire.shares import queued


class Upload(Sender):
    """One large object being sent to the devices of its placement."""

    def __init__(self, cluster: Cluster, placement: Placement) -> None:
        super().__init__(cluster)
        self._placement = placement
        self._changes = cluster.changes
        self._unopened: list[Replica] = []
        """The primaries that handoffs may replace."""

    async def open(self) -> None:
        """Open a bulk transfer to each primary, or a handoff in its place. Raises Unavailable below a majority."""
        handoffs = self._placement.handoffs()

        async def open_one(primary: Replica) -> None:
            replica: Replica | None = primary
            while replica is not None:
                try:
                    write = await replica.client.open_write()
                except BulkFailed as error:
                    self._failed(error)
                    if replica is primary:
                        self._unopened.append(primary)
                    replica = next((r for r in handoffs if r.reachable), None)
                else:
                    self._targets.append(Target(replica, write, primary=replica is primary))
                    return

        unconnected = []
        for replica in self._placement.primaries:
            if (kept := replica.client.try_open_write()) is None:
                unconnected.append(replica)
            else:
                self._targets.append(Target(replica, kept))
        try:
            if unconnected:
                with queued(replica.client.shares for replica in unconnected):
                    async with trio.open_nursery() as nursery:
                        for replica in unconnected:
                            nursery.start_soon(open_one, replica)
            self._check()
        except BaseException:
            await self.abort()
            raise

    async def commit(self, header: PutBlobHeader) -> WriteResult:
        """Make it the object on every device; returns once a majority of primaries has, or no primary is left."""
        waiter = Waiter()
        result = WriteResult()
        targets, self._targets = self._targets, []
        pending = len(targets)
        pending_primaries = sum(target.primary for target in targets)
        need = self._placement.need
        holders: list[Target] = []

        async def commit_one(target: Target) -> None:
            nonlocal pending, pending_primaries
            assert target.write is not None
            answer = Written(Status.UNREACHABLE)
            with trio.move_on_after(COMMIT_TIMEOUT_S):
                try:
                    answer = await target.write.commit(header)
                except BulkFailed as error:
                    answer = Written(error.status, 0, str(error))
            pending -= 1
            pending_primaries -= target.primary
            if answer.status == Status.APPLIED:
                holders.append(target)
                result.applied = self._count(holders)
                result.applied_primaries = self._count(holder for holder in holders if holder.primary)
                result.replaced_timestamp = max(result.replaced_timestamp, answer.timestamp)
                result.replaced_manifest = answer.replaced_manifest or result.replaced_manifest
            else:
                result.statuses = (*result.statuses, answer.status)
                result.detail = answer.detail
                if answer.status in (Status.NEWER, Status.LOCKED):
                    result.newest_timestamp = max(result.newest_timestamp, answer.timestamp)
            if result.applied_primaries >= need or not pending or (not pending_primaries and result.applied >= need):
                waiter.decide()

        for target in targets:
            self._cluster.start_soon(commit_one, target)
        await waiter.wait()
        result.degraded = result.applied_primaries < need or self._moved_away(header.key, holders)
        return result

    def _moved_away(self, key: bytes, holders: Sequence[Target]) -> bool:
        """Whether the rings changed so much during the upload that those who have it are as good as handoffs."""
        replicas = (holder.replica for holder in holders)
        return self._cluster.changes != self._changes and not self._cluster.place(key).suffices(replicas)

    def _count(self, targets: Iterable[Target]) -> int:
        """The votes of these targets. They reach `placement.need` with a majority in each ring."""
        placement = self._placement
        tally = placement.tally()
        for primary in self._unopened:
            tally.add_failed(placement.votes(primary))
        for target in targets:
            if target.primary:
                tally.add(placement.votes(target.replica))
            else:
                tally.add_handoff()
        return max(0, placement.need - tally.lacking)

    def _check(self) -> None:
        if self._placement.lost:
            raise Unavailable(LOST)
        votes, need = self._count(self._targets), self._placement.need
        if votes < need:
            raise self._shortage(votes, need)

    def _blocks(self, stored: Sequence[Buffer], *, last: bool) -> Sequence[Sequence[Block]]:
        return [[block for piece in stored for block in _frames(piece)]]


def _frames(piece: Buffer) -> list[Block]:
    """A piece as frames of the wire."""
    view = memoryview(piece)
    return [make_block(view[start : start + CHUNK_BYTES]) for start in range(0, len(view), CHUNK_BYTES)]
