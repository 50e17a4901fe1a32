"""Pipes on real sockets, and a stream's batches on them."""

import socket
from contextlib import asynccontextmanager, closing
from random import Random

import pytest
import trio
import trio.testing

from scheduler.libvirt.ring_disks.link import Link
from scheduler.libvirt.ring_disks.messages import FLUSH, OK, READ, REPLY, REQUEST, WRITE
from scheduler.libvirt.ring_disks.pipes import SocketPipe
from scheduler.libvirt.ring_disks.session import parse
from scheduler.libvirt.ring_disks.stream import Stream, ignore


@asynccontextmanager
async def connected():
    one, other = map(SocketPipe, socket.socketpair())
    with closing(one), closing(other):
        yield one, other


def until_size(size_bytes):
    """Return a `Take` that uses nothing, and stops once it has that much."""
    return lambda buffer: (0, size_bytes if len(buffer) < size_bytes else 0)


@pytest.mark.parametrize("size_bytes", [10, 100_000, 3 << 20])
async def test_a_message_arrives_whole(size_bytes):
    """The largest one fills the socket many times."""
    data = Random(1).randbytes(size_bytes)
    async with connected() as (sender, receiver):
        sender.send(data[3:7])
        sender.send(data[7:])
        assert await receiver.feed(until_size(size_bytes), data[:3]) == data
        await sender.sent()


@pytest.mark.parametrize("size_bytes", [10, 100_000])
async def test_a_cancelled_feed_loses_nothing(size_bytes):
    async with connected() as (sender, receiver):
        with trio.CancelScope() as scope:

            def take(buffer):
                if not buffer:
                    return 0, 1
                scope.cancel()
                return 2, size_bytes

            sender.send(b"..abc")
            await receiver.feed(take)
        sender.send(bytes(size_bytes - 3))
        assert await receiver.receive_exactly(size_bytes, receiver.unfed) == b"abc" + bytes(size_bytes - 3)


@pytest.mark.parametrize("closed_end", [0, 1])
async def test_a_feed_ends_with_its_connection(closed_end):
    async def close(pipe):
        await trio.testing.wait_all_tasks_blocked()
        pipe.close()

    async with connected() as ends, trio.open_nursery() as nursery:
        nursery.start_soon(close, ends[closed_end])
        with pytest.raises(OSError, match="closed"):
            await ends[0].feed(until_size(1))


async def test_an_error_of_one_pipes_callback_goes_to_its_feed():
    async with connected() as (one, other):
        one.send(b"x")
        with pytest.raises(ZeroDivisionError):
            await other.feed(lambda buffer: (0, 1 // (1 - len(buffer))))
        other.send(b"y")
        assert await one.feed(until_size(1)) == b"y"


async def test_a_socket_that_is_always_ready_lets_other_tasks_run():
    async with connected() as (sender, receiver), trio.open_nursery() as nursery:
        is_flooding = trio.Event()

        def take(buffer):
            sender.send(b"x")
            if buffer:
                is_flooding.set()
            return len(buffer), 1

        nursery.start_soon(receiver.feed, take)
        await is_flooding.wait()
        await trio.to_thread.run_sync(int)
        nursery.cancel_scope.cancel()


async def test_a_batch_keeps_its_order_and_only_idle_flushes_are_shared():
    async with connected() as (ours, copy), trio.open_nursery() as nursery:
        stream = Stream(Random(1), int, ignore)
        link = Link("sr", ours, stream.on_replies)
        nursery.start_soon(link.run)
        stream.resume([link], [], [2])
        large = bytes(64 << 10)
        flushed = []
        stream.begin_batch()
        stream.write(2, 1, 1, b"a")
        stream.read(2, 2, 1, ignore)
        stream.write(2, 3, 1, b"b")
        stream.write(2, 4, len(large), large)
        stream.write(2, 5, 1, b"c")
        stream.flush_changes(flushed.append)
        stream.flush_changes(flushed.append)
        stream.write(2, 6, 1, b"d")
        stream.flush_changes(flushed.append)
        stream.write(2, 7, 1, b"e")
        stream.end_batch()

        requests, _, _ = parse(memoryview(await copy.receive_exactly(9 * REQUEST.size + 5 + len(large))))
        assert [(kind, offset) for kind, _, offset, *_ in requests] == [
            *((WRITE, 1), (READ, 2), (WRITE, 3), (WRITE, 4), (WRITE, 5)),
            *((FLUSH, 0), (WRITE, 6), (FLUSH, 0), (WRITE, 7)),
        ]
        for reply_count, waiting_count, flushed_count in ((5, 4, 0), (1, 3, 2), (3, 0, 3)):
            copy.send(REPLY.pack(OK, 0) * reply_count)
            await stream.changed.until(lambda: len(link.waiting) == waiting_count)  # noqa: B023
            assert flushed == [True] * flushed_count
        nursery.cancel_scope.cancel()
