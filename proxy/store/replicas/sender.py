"""Sends a large body to several devices at once, as copies or as fragments, while its MD5 is computed.

Problem: a body of any size must reach three devices with bounded memory; one that stalls must not hold up the others for
ever, and the MD5 (the slowest part: about 0.7 GB/s a core) must not wait for the network nor the network for it.

Idea: the body is taken in rounds of about 2 MiB. In each round the last round's bytes go to all devices and into the MD5
(in a thread: hashlib lets go of the interpreter) while the next round is read. What came in small pieces is put together
first, since a copy in memory costs less than a frame for each piece to each device; the frames' checksums are made once for
all devices. A device that fails or stalls is dropped; while enough are left the upload goes on. Nothing is visible
before `commit`, which sends each device the metadata: it then syncs the file and logs it.

A round leaves in one system call for each device. Only a device that has to be waited for gets a task and a deadline.

Rejected: stopping at the first failed device (a retry of 5 GiB costs more than a copy that the replicator makes later);
chaining devices (latency adds up, and one slow device stops all behind it).

Invariants: at most two rounds in memory; what was not committed leaves nothing on any device; whatever the body raises
aborts the upload and is raised to the caller as it is.
"""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

import trio

from proxy.store.model import OBJECT_SIZE_BYTES_MAX, BodySource, EntityTooLarge, Unavailable
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.quorum import shortage
from storage_node.wire.bulk import Block
from storage_node.wire.client import BulkFailed, BulkWrite
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import Status

ROUND_BYTES = 2 * 1024 * 1024
SMALL_BYTES = 64 * 1024
"""Pieces of less are put together before they are sent."""
STALL_S = 10.0
"""A device that takes longer than this for a round is dropped from the upload."""
COMMIT_TIMEOUT_S = 30.0
"""Syncing gigabytes takes a slow disk its time."""


class Encrypting(Protocol):
    """Encrypts a body on its way to the devices."""

    def update(self, pieces: Sequence[bytes]) -> bytes:
        """The ciphertext that is ready after these pieces."""

    def finish(self) -> bytes:
        """The rest of it."""


@dataclass(slots=True, eq=False)
class Target:
    """A device that takes the upload."""

    replica: Replica
    write: BulkWrite | None
    """None once it has failed."""
    index: int = 0
    """Which of the sender's lists of blocks it gets."""
    primary: bool = True
    votes: int = 1
    """Its own, or those of the primary in whose place it stands."""


class Sender(ABC):
    """What all uploads share. A subclass opens the targets, says what each gets, and commits."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._targets: list[Target] = []
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._failures: list[int] = []
        self._size_bytes_max: float = OBJECT_SIZE_BYTES_MAX
        self.size_bytes = 0

    @abstractmethod
    def _blocks(self, stored: Sequence[Buffer], *, last: bool) -> Sequence[Sequence[Block]]:
        """What to send for the next stored bytes, by `Target.index`."""

    @abstractmethod
    def _check(self) -> None:
        """Raise `_shortage` if too few targets are left."""

    @property
    def md5(self) -> bytes:
        """Of what was sent so far."""
        return self._md5.digest()

    @property
    def target_count(self) -> int:
        """How many devices take the upload."""
        return len(self._targets)

    async def send_stored(self, body: BodySource) -> None:
        """`send` for bytes that were stored before. The ciphertext of the largest object is longer than an upload may be."""
        self._size_bytes_max = float("inf")
        await self.send((), body)

    async def send(self, first: Sequence[bytes], body: BodySource, encryptor: Encrypting | None = None) -> None:
        """Send what was read of the body already, then the rest of it. Size and MD5 are those of the plaintext.

        Raises what the body raises, EntityTooLarge, Unavailable.
        """
        pieces, ended = await _read_round(body, first)
        raised: list[Exception] = []

        async def send_and_read(stored: Sequence[bytes]) -> None:
            nonlocal pieces, ended
            await trio.lowlevel.checkpoint()  # lets the MD5's thread start: what follows may never wait
            try:
                await self._send_round(stored, last=False)
                pieces, ended = await _read_round(body, ())
            except Exception as error:  # the nursery would wrap it in a group
                raised.append(error)

        while not ended:
            stored = self._admit(pieces, encryptor)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send_and_read, stored)
                await trio.to_thread.run_sync(_update, self._md5, pieces)
            if raised:
                raise raised[0]
        stored = self._admit(pieces, encryptor)
        await self._send_round(stored if encryptor is None else [*stored, encryptor.finish()], last=True)
        if pieces:
            await trio.to_thread.run_sync(_update, self._md5, pieces)

    def _admit(self, pieces: Sequence[bytes], encryptor: Encrypting | None) -> Sequence[bytes]:
        """Count a round of plaintext; what the devices get for it. Raises EntityTooLarge."""
        self.size_bytes += sum(map(len, pieces))
        if self.size_bytes > self._size_bytes_max:
            raise EntityTooLarge(f"one upload holds at most {OBJECT_SIZE_BYTES_MAX} bytes; use several parts")
        return [encryptor.update(pieces)] if encryptor is not None and pieces else pieces

    async def _send_round(self, stored: Sequence[bytes], *, last: bool) -> None:
        """Send to every device, and drop those that fail. Raises Unavailable if too few are left."""
        blocks = self._blocks(stored, last=last)
        behind = []
        for target in self._targets:
            assert target.write is not None
            try:
                if not target.write.offer(blocks[target.index]):
                    behind.append(target)
            except BulkFailed as error:
                self._failed(error)
                target.write = None
        if behind:
            async with trio.open_nursery() as nursery:
                for target in behind:
                    nursery.start_soon(self._flush, target)
        if self._failures:
            self._drop_failed()

    def _drop_failed(self) -> None:
        self._targets = [target for target in self._targets if target.write is not None]
        self._check()

    async def abort(self) -> None:
        """Discard what was sent. Nothing of it was visible."""
        targets, self._targets = self._targets, []
        if not targets:
            return
        with trio.move_on_after(1) as scope:
            scope.shield = True
            for target in targets:
                if target.write is not None:
                    await target.write.abort()

    def _shortage(self, count: int, need: int) -> Exception:
        if Status.FULL in self._failures:
            return shortage(self._failures, "", count, need)
        return Unavailable(f"{count} of the {need} devices that are needed take the upload; retry")

    def _failed(self, error: BulkFailed) -> None:
        self._failures.append(error.status)
        self._cluster.note_failure()

    async def _flush(self, target: Target) -> None:
        assert target.write is not None
        try:
            with trio.fail_after(STALL_S):
                await target.write.flush()
        except BulkFailed as error:
            self._failed(error)
            target.write = None
        except trio.TooSlowError:
            self._failures.append(Status.UNREACHABLE)
            self._cluster.note_failure()
            stalled, target.write = target.write, None
            await stalled.abort()


async def _read_round(body: BodySource, first: Sequence[bytes]) -> tuple[list[bytes], bool]:
    """`first` and more of the body, about ROUND_BYTES with small pieces put together; and whether the body has ended."""
    pieces = list(first)
    held = sum(map(len, pieces))
    while held < ROUND_BYTES:
        piece = await body.read()
        if not piece:
            break
        pieces.append(piece)
        held += len(piece)
    return _joined(pieces), held < ROUND_BYTES


def _joined(pieces: Sequence[bytes]) -> list[bytes]:
    """The same bytes, in pieces of SMALL_BYTES or more (but for the last): large ones as they are."""
    joined: list[bytes] = []
    small: list[bytes] = []
    held = 0
    for piece in pieces:
        if not small and len(piece) >= SMALL_BYTES:
            joined.append(piece)
            continue
        small.append(piece)
        held += len(piece)
        if held >= SMALL_BYTES:
            joined.append(b"".join(small))
            small, held = [], 0
    if held:
        joined.append(b"".join(small))
    return joined


def _update(md5: hashlib._Hash, pieces: Sequence[bytes]) -> None:
    for piece in pieces:
        md5.update(piece)
