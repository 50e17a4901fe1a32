"""A copy's end of a connection: a batch of requests does what the same requests do one by one."""

import errno
import os
import tempfile
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.disks.hosts import Host
from scheduler.libvirt.ring_disks import batch_io, messages
from scheduler.libvirt.ring_disks.folder import StoreFolder
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.messages import FAILED, OK, READ, REPLY, UNREADABLE, WRITE, ZERO, Hello
from scheduler.libvirt.ring_disks.session import Session
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.wire import Access, pack

GROUP = "0" * 32
BLOCK = Geometry().grain_bytes
DONE = REPLY.pack(OK, 0)
SIZES = st.sampled_from([0, BLOCK, BLOCK, BLOCK, 2 * BLOCK, 3 * BLOCK, SECTOR_BYTES, 33 * BLOCK])
STEPS = st.tuples(st.sampled_from([WRITE, WRITE, WRITE, READ, READ, ZERO]), st.sampled_from([2, 2, 2, 4]), SIZES, SIZES)


def request(kind, file=0, offset=0, length=0, tag=0):
    """Return a parsed request. A write's data is made of its tag."""
    return kind, file, offset, length, tag, bytes([tag]) * length if kind == WRITE else b""


class Served:
    """A session that has the promise of a new copy with checksums."""

    def __init__(self, folder):
        host = Host("a", folder, Access(bytes(32)))
        self.path = host.directory / "ring" / GROUP
        store = LocalStore(
            host.sr, StoreFolder(folder, host.sr, str(host.directory)), "boot", Random(1), Geometry(), int
        )
        store.check()
        self.store = store
        self._sent = []
        self.session = Session(lambda sr: store, self._sent.append)
        hello = pack(Hello(host.sr, GROUP, "a", knows_checksums=True))
        self.ask((messages.HELLO, 0, 0, len(hello), 0, hello), request(messages.PROMISE, offset=1))
        assert self.ask(request(messages.KEEP_SUMS)) == DONE

    def ask(self, *requests):
        """Return the replies to one batch."""
        self._sent.clear()
        self.session.handle(list(requests))
        return b"".join(self._sent)

    def state(self):
        """Return the stamps, and the data with its checksums."""
        return self.ask(request(messages.STAMPS)), {path.name: path.read_bytes() for path in self.path.glob("*.data*")}


@contextmanager
def served():
    with tempfile.TemporaryDirectory() as folder:
        copy = Served(Path(folder))
        try:
            yield copy
        finally:
            copy.session.close()


@pytest.mark.medium
@settings(max_examples=25, deadline=None)
@given(st.lists(STEPS, max_size=30))
def test_a_batch_equals_its_requests_one_by_one(steps):
    opening = [request(WRITE, file, 0, BLOCK, 255) for file in (2, 4)]
    requests = [request(*step, tag) for tag, step in enumerate(steps, 1) if step[-1]]
    with served() as together, served() as singly:
        assert together.ask(*opening) == singly.ask(*opening)
        assert together.ask(*requests) == b"".join(map(singly.ask, requests))
        assert together.state() == singly.state()


def test_a_batch_stamps_both_regions_of_a_write_across_their_border():
    border = Geometry().region_bytes
    requests = [request(WRITE, 2, 0, BLOCK, 1), request(WRITE, 2, border - BLOCK, 2 * BLOCK, 2)]
    with served() as copy:
        copy.ask(request(WRITE, 2, 0, BLOCK, 4))
        assert copy.ask(*requests) == DONE * 2
        stamps = copy.ask(request(messages.STAMPS))[REPLY.size :]
    assert dict(messages.PAIR.iter_unpack(stamps)) == {messages.region_key(2, 0): 7, messages.region_key(2, 1): 2}


def test_a_damaged_block_fails_only_its_own_read():
    with served() as copy:
        writes = [request(WRITE, 2, number * BLOCK, BLOCK, number + 1) for number in range(3)]
        assert copy.ask(*writes) == DONE * 3
        with (copy.path / "1.data").open("r+b") as file:
            file.seek(BLOCK)
            file.write(b"rot")
        first, _, last = (REPLY.pack(OK, BLOCK) + write[-1] for write in writes)
        replies = copy.ask(*(request(READ, 2, number * BLOCK, BLOCK) for number in range(3)))
        assert replies == first + REPLY.pack(UNREADABLE, 0) + last


def test_a_write_that_finds_no_room_keeps_the_earlier_ones_of_its_batch(monkeypatch):
    real_pwrite = os.pwrite

    def pwrite_within_quota(descriptor, data, offset):
        if offset == 3 * BLOCK and len(data) == BLOCK:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        return real_pwrite(descriptor, data, offset)

    with served() as copy:
        writes = [request(WRITE, 2, number * BLOCK, BLOCK, number + 1) for number in range(9)]
        assert copy.ask(writes[0]) == DONE
        monkeypatch.setattr(batch_io, "_compiled", None)
        monkeypatch.setattr(os, "pwrite", pwrite_within_quota)
        replies = copy.ask(*writes[1:])
        assert replies.startswith(DONE * 2 + bytes([FAILED]))
        assert (copy.path / "1.data").read_bytes() == b"".join(write[-1] for write in writes[:3])


def test_a_new_copy_whose_repair_breaks_off_needs_a_tombstone():
    """A repair's data has no stamp yet. Without a tombstone, that data could outlast the disk's deletion."""
    with served() as empty, served() as begun:
        assert begun.ask(request(WRITE, file=2, length=BLOCK, tag=0)) == DONE
    assert [each.store.status(GROUP).needs_tombstone for each in (empty, begun)] == [False, True]
