"""A writer's requests to a copy in its own process, with a real thread."""

import socket
import threading
from collections import deque
from contextlib import asynccontextmanager, suppress
from random import Random

import trio
import trio.testing

from scheduler.libvirt.ring_disks.answering import BATCH_BYTES
from scheduler.libvirt.ring_disks.link import Link
from scheduler.libvirt.ring_disks.messages import FLUSH, OK, PING, READ, REPLY, WRITE
from scheduler.libvirt.ring_disks.own_copy import OwnCopyPipe, answer_own_requests
from scheduler.libvirt.ring_disks.stream import Stream, ignore


class Drive:
    """Stands for a session. It notes each batch, and hangs in the first one until `works` is set."""

    def __init__(self, connection):
        self.batches = []
        self.has_begun = threading.Event()
        self.works = threading.Event()
        self.has_ended = threading.Event()
        self._connection = connection

    def run(self, shared):
        with suppress(OSError), self._connection:
            answer_own_requests(self._connection, self, shared)
        self.has_ended.set()

    def handle(self, requests):
        self.batches.append([(kind, offset, bytes(body)) for kind, _, offset, _, _, body in requests])
        self.has_begun.set()
        self.works.wait()
        self._connection.sendall(REPLY.pack(OK, 0) * len(requests))
        return True


@asynccontextmanager
async def linked():
    ours, theirs = socket.socketpair()
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    shared = deque()
    drive = Drive(theirs)
    threading.Thread(target=drive.run, args=(shared,), daemon=True).start()
    stream = Stream(Random(1), int, ignore)
    link = Link("sr", OwnCopyPipe(ours, shared), stream.on_replies)
    stream.resume([link], [], [2])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        yield stream, link, drive, shared
        nursery.cancel_scope.cancel()
    drive.works.set()
    await trio.to_thread.run_sync(drive.has_ended.wait)


async def test_requests_keep_their_order_and_batches_their_limit():
    small = Random(1).randbytes(4096)
    large = Random(2).randbytes(1 << 20)
    async with linked() as (stream, _, drive, _):
        drive.works.set()
        stream.begin_batch()
        for offset in range(100):
            stream.write(2, offset, len(small), small)
        stream.write(2, 100, len(large), memoryview(large))
        stream.read(2, 101, 1, ignore)
        stream.end_batch()
        stream.write(2, 102, 1, b"a")
        stream.write(2, 103, 0, b"")
        await stream.wait(stream.flush)
    assert [each for batch in drive.batches for each in batch] == [
        *((WRITE, offset, small) for offset in range(100)),
        *((WRITE, 100, large), (READ, 101, b""), (WRITE, 102, b"a"), (WRITE, 103, b""), (FLUSH, 0, b"")),
    ]
    assert max(sum(len(body) for *_, body in batch[:-1]) for batch in drive.batches) < BATCH_BYTES


async def test_no_request_is_missed_when_the_socket_is_full():
    async with linked() as (_, link, drive, _):
        answers = []
        for offset in range(200):
            answers.append(link.ask(PING, offset=offset))
            await trio.testing.wait_all_tasks_blocked()
        drive.works.set()
        await answers[-1].get()
    assert [offset for batch in drive.batches for _, offset, _ in batch] == list(range(200))


async def test_a_failed_link_drops_what_a_hung_drive_has_not_begun():
    async with linked() as (_, link, drive, shared):
        link.ask(PING)
        await trio.to_thread.run_sync(drive.has_begun.wait)
        link.ask(WRITE, body=b"late")
        await trio.testing.wait_all_tasks_blocked()
        assert shared
        link.fail("it does not answer")
        assert not shared
    assert drive.batches == [[(PING, 0, b"")]]
