"""An NBD client that writes self-checking blocks, and remembers what was acknowledged.

Like QEMU, it keeps several requests in flight, and sends them again after it has reconnected. Each block holds its own
index and a version. Versions only grow, so a block is right if its version lies between two bounds.
"""

from __future__ import annotations

import errno
import hashlib
import struct
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count

import trio

from bench.disks.hosts import MIB
from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.nbd import NbdClient

BLOCK_BYTES = 4096
STRIPE_BLOCKS, STRIPE_COUNT, STRIPE_DISTANCE_BYTES = 256, 8, 32 * MIB
"""The blocks lie in stripes, so that they touch several regions."""
BLOCK_COUNT = STRIPE_BLOCKS * STRIPE_COUNT
DISK_BYTES = STRIPE_COUNT * STRIPE_DISTANCE_BYTES
LANE_COUNT, RUN_BLOCKS = 4, 16
"""Each lane has one request in flight. The runs belong to the lanes in turn, so those requests never overlap."""
READ, WRITE, FLUSH = 0, 1, 3


def offset_of(block):
    return block // STRIPE_BLOCKS * STRIPE_DISTANCE_BYTES + block % STRIPE_BLOCKS * BLOCK_BYTES


def content(block, version):
    """Version 0 was never written."""
    head = struct.pack(">QQ", version, block)
    return head + hashlib.shake_128(head).digest(BLOCK_BYTES - len(head)) if version else bytes(BLOCK_BYTES)


def versions_in(data, first):
    """Of consecutive blocks, each of which must be whole and in its place."""
    found = []
    for block, at in enumerate(range(0, len(data), BLOCK_BYTES), first):
        found.append(int.from_bytes(data[at : at + 8], "big"))
        assert data[at : at + BLOCK_BYTES] == content(block, found[-1]), f"block {block} is damaged"
    return found


async def read_versions(client):
    """Of all blocks, through an `NbdClient`."""
    found = []
    for first in range(0, BLOCK_COUNT, STRIPE_BLOCKS):
        found += versions_in(await client.read(offset_of(first), STRIPE_BLOCKS * BLOCK_BYTES), first)
    return found


def check_between(lowest, found, highest, what):
    bounds = enumerate(zip(lowest, found, highest, strict=True))
    wrong = {block: (low, version, high) for block, (low, version, high) in bounds if not low <= version <= high}
    assert not wrong, f"{what}: {len(wrong)} blocks are outside their bounds, such as {min(wrong.items())}"


@dataclass
class _Request:
    kind: int
    offset: int
    length: int
    data: bytes
    answered: trio.Event = field(default_factory=trio.Event)
    error: int = 0
    is_late: bool = False
    """Whether it was last sent after a takeover."""


class Guest:
    """One run of a guest on one host. `found` are the versions that the disk has at its start."""

    def __init__(self, export, found, versions, random, acknowledged):
        """`versions` is an iterator that all guests share. `acknowledged` is called for each write and flush."""
        self._export, self._versions, self._random, self._acknowledged = export, versions, random, acknowledged
        self.flushed, self.written, self.sent = list(found), list(found), list(found)
        self.is_being_replaced = self.is_replaced = False
        self.longest_wait_s = 0.0
        """Of one request, with all its repetitions."""
        self.flush_count = self.refusal_count = self.connection_count = 0
        self.rest_s = 0.0
        """How long each lane waits between two requests."""
        self.scope = trio.CancelScope()
        self._requests, self._cookies, self._asked = {}, count(), trio.Event()

    async def run(self):
        """Until `scope` is cancelled."""
        with self.scope:
            async with trio.open_nursery() as nursery:
                for lane in range(LANE_COUNT):
                    nursery.start_soon(self._work, lane)
                while True:
                    with suppress(OSError, Unreachable):
                        await self._connect()
                    await trio.sleep(0.05)

    async def _work(self, lane):
        random = self._random
        while True:
            length = random.randint(1, RUN_BLOCKS)
            run = random.randrange(lane, BLOCK_COUNT // RUN_BLOCKS, LANE_COUNT)
            first = run * RUN_BLOCKS + random.randint(0, RUN_BLOCKS - length)
            step = random.choices((self._write, self._read, self._flush), (6, 2, 1))[0]
            await step(range(first, first + length))
            if self.rest_s:
                await trio.sleep(self.rest_s)

    async def _write(self, blocks):
        version, span = next(self._versions), slice(blocks.start, blocks.stop)
        self.sent[span] = [version] * len(blocks)
        request = await self._ask(WRITE, blocks, b"".join(content(block, version) for block in blocks))
        if not request.error:
            assert not request.is_late, "the old host has acknowledged a write after the takeover"
            self.written[span] = self.sent[span]
            self._acknowledged()
        elif request.is_late:
            self.refusal_count += 1

    async def _read(self, blocks):
        """No host loses its page cache, so a guest that keeps running must not lose unflushed writes either."""
        request = await self._ask(READ, blocks)
        if not self.is_being_replaced:
            assert versions_in(request.data, blocks.start) == self.written[blocks.start : blocks.stop], blocks

    async def _flush(self, blocks):
        covered = list(self.written)
        if not (await self._ask(FLUSH, range(0))).error:
            self.flushed = list(map(max, self.flushed, covered))
            self.flush_count += 1
            self._acknowledged()

    async def _ask(self, kind, blocks, data=b""):
        request = _Request(kind, offset_of(blocks.start), len(blocks) * BLOCK_BYTES, data)
        self._requests[next(self._cookies)] = request
        self._asked.set()
        asked_s = trio.current_time()
        await request.answered.wait()
        self.longest_wait_s = max(self.longest_wait_s, trio.current_time() - asked_s)
        if request.error:
            assert self.is_being_replaced, f"the guest got {errno.errorcode[request.error]} for command {kind}"
            await trio.sleep(0.05)
        return request

    async def _connect(self):
        async def until_broken(work):
            with suppress(trio.BrokenResourceError):
                await work(stream)
            nursery.cancel_scope.cancel()

        async with await trio.open_unix_socket(self._export.socket) as stream:
            await NbdClient(stream, "the disk").handshake(self._export.name, None)
            self.connection_count += 1
            async with trio.open_nursery() as nursery:
                nursery.start_soon(until_broken, self._send)
                nursery.start_soon(until_broken, self._receive)

    async def _send(self, stream):
        last = -1
        while True:
            self._asked = trio.Event()
            for cookie, request in [each for each in self._requests.items() if each[0] > last]:
                last, request.is_late = cookie, self.is_replaced
                head = struct.pack(">IHHQQI", 0x25609513, 0, request.kind, cookie, request.offset, request.length)
                await stream.send_all(head + request.data)
            await self._asked.wait()

    async def _receive(self, stream):
        async def exactly(length):
            data = b""
            while len(data) < length:
                if not (piece := await stream.receive_some(length - len(data))):
                    raise trio.BrokenResourceError
                data += piece
            return data

        while True:
            error, cookie = struct.unpack(">4xIQ", await exactly(16))
            request = self._requests[cookie]
            if request.kind == READ and not error:
                request.data = await exactly(request.length)
            request.error = error
            self._requests.pop(cookie).answered.set()
