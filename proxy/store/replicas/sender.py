"""Sends a large body to several devices at once, as copies or as fragments, while its MD5 is computed.

Problem: a body of any size must reach its devices with bounded memory and little processor time, and a device that stalls
must not hold up the others for ever.

Idea: the body is taken in rounds of about 2 MiB. A thread encrypts, encodes, sends and hashes a round, and reads the next
one itself while client and devices keep up (storage_node.wire.bursts). The sockets' buffers keep the network busy meanwhile.
Everything else happens in the event loop: it waits for a slow client or device, and drops a device that fails or stalls.
While enough are left the upload goes on. Nothing is visible before `commit`, which sends each device the metadata: it then
syncs the file and logs it.

Small pieces are put together first, since a copy in memory costs less than a frame for each piece to each device. A round
leaves in one system call for each device. Only a device that has to be waited for gets a task and a deadline.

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
from functools import partial
from typing import Protocol

import trio

from proxy.store.model import OBJECT_SIZE_BYTES_MAX, BodySource, EntityTooLarge, Unavailable, as_socket_body
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.quorum import shortage
from proxy.store.replicas.short_write import ShortWrite
from storage_node.wire.bulk import Block
from storage_node.wire.bursts import Burst, Bursts
from storage_node.wire.client import BulkFailed, BulkWrite
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import Status

ROUND_BYTES = 2 * 1024 * 1024
SMALL_BYTES = 64 * 1024
"""Pieces of less are put together before they are sent."""
PIECE_COUNT_MAX = 1024
"""A round with more pieces joins its small ones at once, because a tiny piece takes many times its length in memory."""
STALL_S = 10.0
"""A device that takes longer than this for a round is dropped from the upload."""
COMMIT_TIMEOUT_S = 30.0
"""Syncing gigabytes takes a slow disk its time."""


class Encrypting(Protocol):
    """Encrypts a body on its way to the devices."""

    def update(self, pieces: Sequence[bytes]) -> bytes:
        """The ciphertext that is ready after these pieces."""

    def finish(self) -> bytes:
        """The rest of the ciphertext."""


@dataclass(slots=True, eq=False)
class Target:
    """A device that takes the upload."""

    replica: Replica
    write: BulkWrite | ShortWrite | None
    """None once it has failed."""
    index: int = 0
    """Which of the sender's lists of blocks it gets."""
    primary: bool = True


class _Round:
    """Collects the next round of a body."""

    def __init__(self, body: BodySource, first: Sequence[bytes]) -> None:
        self._body = body
        self._pieces = list(first)
        self._held_bytes = sum(map(len, first))
        self.last = False
        """The body has ended."""

    async def fill(self) -> None:
        """Read until the round is full or the last."""
        while self._held_bytes < ROUND_BYTES and not self.last:
            piece = await self._body.read()
            self.last = not piece
            self._add(piece)

    def try_fill(self, burst: Burst) -> bool:
        """Read until the round is full. It runs in a thread. False: `fill` has to go on."""
        body = as_socket_body(self._body)
        if body is None:
            return False
        while self._held_bytes < ROUND_BYTES:
            if piece := body.try_read():
                self._add(piece)
                if not burst.goes_on():
                    return False
            elif piece is not None or not burst.wait_readable(body.fileno()):
                return False
        return True

    def _add(self, piece: bytes) -> None:
        if piece:
            self._pieces.append(piece)
            self._held_bytes += len(piece)
            if len(self._pieces) > PIECE_COUNT_MAX:
                self._pieces = _joined(self._pieces)

    def take(self) -> list[bytes]:
        """What was collected, with small pieces put together."""
        pieces = self._pieces
        self._pieces = []
        self._held_bytes = 0
        return _joined(pieces)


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
        """What to send for the next stored bytes, by `Target.index`. Called in a thread."""

    @abstractmethod
    def _check(self) -> None:
        """Raise `_shortage` if too few targets are left."""

    @property
    def md5(self) -> bytes:
        """The MD5 of what was sent so far."""
        return self._md5.digest()

    @property
    def target_count(self) -> int:
        """How many devices take the upload."""
        return len(self._targets)

    async def send_stored(self, body: BodySource, first: Sequence[bytes] = ()) -> None:
        """`send` for bytes that were stored before. The ciphertext of the largest object is longer than an upload may be."""
        self._size_bytes_max = float("inf")
        await self.send(first, body)

    async def send(self, first: Sequence[bytes], body: BodySource, encryptor: Encrypting | None = None) -> None:
        """Send what was read of the body already, then the rest of it. Size and MD5 are those of the plaintext.

        Raises what the body raises, EntityTooLarge, Unavailable.
        """
        round_, bursts = _Round(body, first), Bursts()
        while not round_.last:
            await round_.fill()
            for _, write in self._writes():
                write.lend()
            await bursts.run(partial(self._send_burst, round_, encryptor))
            await self._catch_up()

    def _writes(self) -> list[tuple[Target, BulkWrite]]:
        """The transfers that are under way."""
        return [(t, t.write) for t in self._targets if t.write is not None and not isinstance(t.write, ShortWrite)]

    def _send_burst(self, round_: _Round, encryptor: Encrypting | None, burst: Burst) -> None:
        """Send the collected round, and further ones until somebody is slow or fails. It runs in a thread."""
        writes = self._writes()
        while True:
            pieces = round_.take()
            blocks = self._blocks(self._admit(pieces, encryptor, last=round_.last), last=round_.last)
            behind = [write for target, write in writes if not write.push(blocks[target.index])]
            for target in self._targets:
                if isinstance(target.write, ShortWrite):
                    target.write.push(blocks[target.index])
            for piece in pieces:
                self._md5.update(piece)
            del pieces, blocks
            if round_.last or not (burst.next_step() and _drain(behind, burst) and round_.try_fill(burst)):
                return

    def _admit(self, pieces: Sequence[bytes], encryptor: Encrypting | None, *, last: bool) -> Sequence[bytes]:
        """Count a round of plaintext; what the devices get for it. Raises EntityTooLarge."""
        self.size_bytes += sum(map(len, pieces))
        if self.size_bytes > self._size_bytes_max:
            raise EntityTooLarge(f"one upload holds at most {OBJECT_SIZE_BYTES_MAX} bytes; use several parts")
        if encryptor is None:
            return pieces
        return [encryptor.update(pieces), encryptor.finish()] if last else [encryptor.update(pieces)]

    async def _catch_up(self) -> None:
        """Wait for the devices that are behind, and drop those that fail. Raises Unavailable if too few are left."""
        behind = []
        for target, write in self._writes():
            try:
                if not write.offer(()):
                    behind.append((target, write))
            except BulkFailed as error:
                self._failed(error)
                target.write = None
        if behind:
            async with trio.open_nursery() as nursery:
                for target, write in behind:
                    nursery.start_soon(self._flush, target, write)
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
        return Unavailable(f"only {count} of the {need} required devices accept the upload; retry")

    def _failed(self, error: BulkFailed) -> None:
        self._failures.append(error.status)
        self._cluster.note_failure()

    async def _flush(self, target: Target, write: BulkWrite) -> None:
        try:
            with trio.fail_after(STALL_S):
                await write.flush()
        except BulkFailed as error:
            self._failed(error)
            target.write = None
        except trio.TooSlowError:
            self._failures.append(Status.UNREACHABLE)
            self._cluster.note_failure()
            target.write = None
            await write.abort()


def _drain(behind: Sequence[BulkWrite], burst: Burst) -> bool:
    """Send what is left of a round. It runs in a thread. False: a device has failed or is slow."""
    while behind := [write for write in behind if not write.push()]:
        if any(write.failure for write in behind) or not burst.wait_writable(write.fileno() for write in behind):
            return False
    return True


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
