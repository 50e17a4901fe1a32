"""Sends one body to the devices of its placement group, encoding it on the way.

A device that is away, full or fenced is replaced by another of the class before the first byte. One that fails later is
dropped, and the upload goes on while K are left. The caller judges whether the result is safe (`durability.is_safe`).

Invariants: no device gets two fragments; nothing is visible before `commit`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from proxy.store.bodies.fragments import Fragment, remove_fragments, stores_fragments
from proxy.store.policies.body import Body, new_body_id
from proxy.store.policies.durability import is_safe
from proxy.store.policies.policy import StoragePolicy
from proxy.store.policies.stripes import Striper
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.quorum import Waiter
from proxy.store.replicas.sender import COMMIT_TIMEOUT_S, Sender, Target
from proxy.store.replicas.short_write import ShortWrite
from ring.topology import Device
from storage_node.fragments import BODY_ID_BYTES, fragment_key
from storage_node.wire.bulk import Block, make_block
from storage_node.wire.client import BulkFailed, PutBlobHeader
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import SHORT_FRAGMENT_BYTES_MAX, Status, Written
from storage_node.wire.shares import queued

STRAGGLER_S: Final = 3.0
"""How long further devices are waited for once K have answered. The record's lock must outlast it."""
SPARE_S: Final = 0.5
"""Like `STRAGGLER_S`, once the body is safe."""


class FragmentUpload(Sender):
    """One body on its way to its devices. `length`: of the body, if it is known beforehand."""

    def __init__(self, cluster: Cluster, policy: StoragePolicy, length: int | None = None) -> None:
        super().__init__(cluster)
        self.policy = policy
        self._id = new_body_id(policy.layout, os.urandom(BODY_ID_BYTES))
        self._short = length is not None and length <= policy.layout.data_count * SHORT_FRAGMENT_BYTES_MAX
        self._striper = Striper(policy.layout)

    @property
    def body(self) -> Body:
        """The body, with the size of what was sent so far."""
        return Body(self._id, self._striper.size_bytes)

    async def open(self) -> bool:
        """Open a transfer for each fragment. False: too few devices take one for the body to be safe, and none is open."""
        groups, replicas, group = self._cluster.groups, self._cluster.replicas, self.body.group
        home = {index: replicas[device.id] for index, device in enumerate(groups.home(group))}
        doubtful = {index: home.pop(index) for index in list(home) if not home[index].client.takes_writes}
        tried = {device.id for device in groups.home(group)}

        def usable(device: Device) -> bool:
            replica = None if device.id in tried else replicas.get(device.id)
            return replica is not None and stores_fragments(replica) and replica.client.takes_writes

        try:
            await self._open_all(home, queue=True)
            while lacking := sorted(set(range(self.policy.layout.width)) - {target.index for target in self._targets}):
                spares = groups.extend(group, self._devices(), usable)
                if not spares:  # a device that was full may have room again
                    await self._open_all({index: doubtful[index] for index in lacking if index in doubtful})
                    break
                tried.update(device.id for device in spares)
                await self._open_all({i: replicas[device.id] for i, device in zip(lacking, spares, strict=False)})
            if is_safe(self.policy, self._devices()):
                return True
        except BaseException:
            await self.abort()
            raise
        await self.abort()
        return False

    async def _open_all(self, wanted: dict[int, Replica], *, queue: bool = False) -> None:
        """Open a transfer to each wanted device.

        With `queue`, no device is a straggler until K are open: when all are busy, replicas would wait just as long.
        """

        def limit(scope: trio.CancelScope) -> None:
            if not queue or len(self._targets) >= self.policy.layout.data_count:
                scope.deadline = min(scope.deadline, trio.current_time() + STRAGGLER_S)

        async def open_one(index: int, replica: Replica, scope: trio.CancelScope) -> None:
            try:
                self._targets.append(Target(replica, await replica.client.open_write(), index))
            except BulkFailed as error:
                self._failed(error)
            limit(scope)

        unconnected = []
        for index, replica in wanted.items():
            if not stores_fragments(replica):
                continue
            if self._short:
                self._targets.append(Target(replica, ShortWrite(replica.client, COMMIT_TIMEOUT_S), index))
            elif (kept := replica.client.try_open_write()) is None:
                unconnected.append((index, replica))
            else:
                self._targets.append(Target(replica, kept, index))
        if unconnected:
            with queued(replica.client.shares for _, replica in unconnected):
                async with trio.open_nursery() as nursery:
                    limit(nursery.cancel_scope)
                    for index, replica in unconnected:
                        nursery.start_soon(open_one, index, replica, nursery.cancel_scope)

    def _devices(self) -> list[Device]:
        return [target.replica.device for target in self._targets]

    def _blocks(self, stored: Sequence[Buffer], *, last: bool) -> Sequence[Sequence[Block]]:
        stripes = self._striper.feed(stored, last=last)
        layout = self.policy.layout
        if layout.data_count == 1:
            return [[make_block(stripe[0]) for stripe in stripes]] * layout.width
        return [[make_block(stripe[index]) for stripe in stripes] for index in range(layout.width)]

    def _check(self) -> None:
        if len(self._targets) < self.policy.layout.data_count:
            raise self._shortage(len(self._targets), self.policy.layout.data_count)

    async def commit(self, record_key: bytes, timestamp: int) -> list[Fragment]:
        """Make the fragments durable; those that are. Raises Unavailable, InsufficientStorage if they are fewer than K.

        The record must be locked for `timestamp` already: see `owners`.
        """
        body, key, data_count = self.body, fragment_key(record_key), self.policy.layout.data_count
        stored: list[Fragment] = []
        waiter, unanswered, meta = Waiter(), set(self._targets), body.pack()
        scope = trio.move_on_at(trio.current_time() + COMMIT_TIMEOUT_S)

        def answered(target: Target, answer: Written) -> None:
            if target not in unanswered:
                return  # too late: the caller has judged the body without it
            unanswered.remove(target)
            if answer.status == Status.APPLIED:
                stored.append(Fragment(target.replica, body, target.index, record_key, timestamp, timestamp))
            elif answer.status == Status.UNREACHABLE:
                self._failed(BulkFailed(answer.status, answer.detail))
            else:
                self._failures.append(answer.status)
            if not unanswered:
                waiter.decide()
            elif answer.status == Status.APPLIED and len(stored) >= data_count:
                safe = is_safe(self.policy, [fragment.replica.device for fragment in stored])
                scope.deadline = min(scope.deadline, trio.current_time() + (SPARE_S if safe else STRAGGLER_S))

        async def commit_in_bulk(target: Target, header: PutBlobHeader) -> None:
            assert target.write is not None
            try:
                answer = await target.write.commit(header)
            except BulkFailed as error:
                answer = Written(error.status)
            answered(target, answer)

        try:
            with scope:
                in_bulk = []
                for target in self._targets:
                    write, header = target.write, PutBlobHeader(body.fragment_hash(target.index), key, timestamp, meta)
                    if not isinstance(write, ShortWrite) or not write.try_commit(header, partial(answered, target)):
                        in_bulk.append((target, header))
                if in_bulk:
                    async with trio.open_nursery() as nursery:
                        for target, header in in_bulk:
                            nursery.start_soon(commit_in_bulk, target, header)
                await waiter.wait()
        finally:
            unanswered.clear()
        if len(stored) == len(self._targets):
            self._targets = []
        if len(stored) < data_count:
            await remove_fragments(stored)
            raise self._shortage(len(stored), data_count)
        return stored
