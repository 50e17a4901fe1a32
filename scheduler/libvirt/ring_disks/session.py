"""A copy's end of one connection: bytes of requests go in, and bytes of replies come out. It blocks on the disk only.

Invariant: a request touches a copy only while this connection has its promise.
"""

from __future__ import annotations

import errno
from collections.abc import Callable

from scheduler.libvirt.ring_disks import messages
from scheduler.libvirt.ring_disks.checked_files import file_name
from scheduler.libvirt.ring_disks.copy import Copy, Request
from scheduler.libvirt.ring_disks.messages import (
    DAMAGE,
    FAILED,
    FLUSH,
    JOIN,
    OK,
    PAIR,
    READ,
    REPLY,
    REQUEST,
    WITH_BODY,
    WRITE,
    ZERO,
    Hello,
)
from scheduler.libvirt.ring_disks.record import Record
from scheduler.libvirt.ring_disks.spans import Buffer
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.wire import pack, unpack

_DONE = REPLY.pack(OK, 0)
_QUERIES = frozenset(
    (
        READ,
        messages.EXTENTS,
        messages.DIGESTS,
        messages.CHECK,
        messages.SUMS,
        messages.UNCHECKED,
        messages.STAMPS,
        messages.WRITTEN,
    )
)
_ALONE = frozenset((messages.HELLO, messages.PROMISE, messages.RECORD, JOIN, FLUSH, messages.SET_WRITTEN))
"""Earlier replies must not wait for a sync. Only data requests share a `prepare`."""
_RUN_REQUEST_BYTES_MAX = 64 << 10
_RUN_LENGTH_MAX = 128
"""Each request takes two of the 256 system calls that the extension of batch_io.py makes at once."""
_LOCK_S_MAX = 10.0
"""So that elections leave no threads behind on a disk that hangs."""


def parse(buffer: memoryview) -> tuple[list[Request], int, int]:
    """Return the whole requests in a buffer, the bytes that they take, and the bytes that the next one needs."""
    requests: list[Request] = []
    at = 0
    size = len(buffer)
    head_bytes = REQUEST.size
    while size - at >= head_bytes:
        kind, file, offset, length, tag = REQUEST.unpack_from(buffer, at)
        body_at = at + head_bytes
        end = body_at + length if kind in WITH_BODY else body_at
        if end > size:
            return requests, at, end - at
        requests.append((kind, file, offset, length, tag, buffer[body_at:end]))
        at = end
    return requests, at, head_bytes


class Session:
    """Answers the requests of one writer's connection. `find` returns a store of this host; `send` sends replies."""

    def __init__(self, find: Callable[[str], LocalStore | None], send: Callable[[bytes], None]) -> None:
        self._find = find
        self._send = send
        self._hello = Hello("", "", "")
        self._copy: Copy | None = None
        self._replies: list[Buffer] = []

    def handle(self, requests: list[Request]) -> bool:
        """Apply a batch of requests in order, and send their replies. Return False if the connection must end."""
        start = 0
        for index, request in enumerate(requests):
            if request[0] in _ALONE:
                if not self._answer(requests[start:index]):
                    return False
                if not self._answer([request]):
                    return False
                start = index + 1
        return self._answer(requests[start:])

    def close(self) -> None:
        """Give up the copy after the connection has ended, so that it no longer shows this writer."""
        if self._copy is not None:
            with self._copy.lock:
                self._copy.release(self)

    def _answer(self, requests: list[Request]) -> bool:
        """Answer one control request or a run of data requests with one send. Return False if the connection must end."""
        if not requests:
            return True
        kind, _, epoch, _, tag, body = requests[0]
        if kind == messages.HELLO:
            self._hello = unpack(bytes(body), Hello)
        if kind in (messages.HELLO, messages.PROMISE):
            goes_on = self._greet(kind, epoch, bool(tag))
        else:
            goes_on = self._apply_all(requests)
        replies = self._replies
        self._replies = []
        self._send(b"".join(replies))
        return goes_on

    def _reply(self, outcome: int, body: bytes = b"") -> bool:
        """Queue a reply. Return False if its outcome ends the connection."""
        self._replies += REPLY.pack(outcome, len(body)), body
        return outcome < messages.REFUSED

    def _greet(self, kind: int, epoch: int, is_repairing: bool) -> bool:
        """Answer HELLO or PROMISE with the copy's status. Return False if the connection must end.

        A promise creates the copy if it is missing, and binds it to this connection.
        """
        store = self._find(self._hello.store)
        if store is None:
            return self._reply(FAILED, b"its host has no such directory")
        if store.problem:
            return self._reply(FAILED, store.problem.encode())
        record = store.status(self._hello.group).record
        if record is not None and record.checksums and not self._hello.knows_checksums:
            return self._reply(FAILED, b"the disk has checksums, which need a later version of Ringstead")
        if record is not None and record.layout.keys and not self._hello.knows_keys:
            return self._reply(FAILED, b"the disk is encrypted, which needs a later version of Ringstead")
        if kind == messages.HELLO:
            return self._reply(OK, pack(store.greeting(self._hello.group)))
        try:
            copy = store.copy(self._hello.group)
        except OSError as error:
            return self._reply(FAILED, str(error.strerror or error).encode())
        if not copy.lock.acquire(timeout=_LOCK_S_MAX):
            return self._reply(FAILED, b"its disk hangs")
        try:
            if not copy.promise(epoch, self, self._hello.host, is_repairing):
                return self._reply(messages.REFUSED)
            self._copy = copy
            return self._reply(OK, pack(copy.greeting()))
        except OSError as error:
            return self._reply(FAILED, copy.fail(error).encode())
        finally:
            copy.lock.release()

    def _apply_all(self, requests: list[Request]) -> bool:
        """Apply requests to the copy under its lock, and queue their replies.

        Return False if this connection does not have the promise, or if the copy has failed.
        """
        copy = self._copy
        if copy is None:
            return self._reply(messages.REFUSED)
        with copy.lock:
            if copy.session is not self:
                return self._reply(messages.REFUSED)
            try:
                copy.prepare(requests)
                for kind, file, offset, length, _, _ in requests[1:]:
                    if kind == READ:  # so that the device works on all of them at once
                        copy.files.prefetch(file_name(file), offset, length)
                if len(requests) > 1 and copy.layers.is_on:
                    self._apply_in_runs(copy, requests)
                else:
                    for request in requests:
                        self._apply(copy, *request)
            except OSError as error:
                return self._reply(FAILED, copy.fail(error).encode())
        return True

    def _apply_in_runs(self, copy: Copy, requests: list[Request]) -> None:
        """Apply requests in order, each run of small reads or writes of one file together. Raises as `_apply` does."""
        start = 0
        while start < len(requests):
            run = _first_run(requests[start : start + _RUN_LENGTH_MAX], copy.grain_bytes)
            done_count = self._apply_run(copy, run) if run else 0
            end = start + max(len(run), 1)
            for request in requests[start + done_count : end]:
                self._apply(copy, *request)
            start = end

    def _apply_run(self, copy: Copy, run: list[Request]) -> int:
        """Apply the first requests of a run together, and queue their replies. Return how many those are."""
        kind, file = run[0][:2]
        if kind == WRITE:
            for count in copy.write_blocks(file, run):
                self._replies.append(_DONE * count)
            return len(run)
        found = copy.layers.read_blocks(file, [(request[2], request[3]) for request in run])
        for data in found:
            self._replies += REPLY.pack(OK, len(data)), data
        return len(found)

    def _apply(self, copy: Copy, kind: int, file: int, offset: int, length: int, tag: int, body: Buffer) -> None:
        """Apply one request to the copy, and queue its reply. Raises OSError if the copy must fail."""
        if kind in (WRITE, ZERO):
            is_intact = copy.write(file, offset, body, tag) if kind == WRITE else copy.zero(file, offset, length, tag)
            if is_intact:
                self._replies.append(_DONE)
            else:
                self._reply(messages.UNREADABLE, DAMAGE.pack(file, offset, length))
        elif kind in _QUERIES:
            try:
                self._reply(OK, _query(copy, kind, file, offset, length, tag))
            except OSError as error:
                if error.errno == errno.ESTALE:
                    raise
                self._reply(messages.UNREADABLE)
        else:
            _change(copy, kind, file, offset, length, tag, body)
            self._replies.append(_DONE)


def _first_run(requests: list[Request], grain_bytes: int) -> list[Request]:
    """Return the first requests that are all small reads, or all small writes, of whole blocks of one file."""
    run_kind, run_file = requests[0][:2]
    if run_kind not in (WRITE, READ):
        return []
    for count, (kind, file, offset, length, _, _) in enumerate(requests):
        is_small = 0 < length <= _RUN_REQUEST_BYTES_MAX
        if kind != run_kind or file != run_file or not is_small or offset % grain_bytes or length % grain_bytes:
            return requests[:count]
    return requests


def _change(copy: Copy, kind: int, file: int, offset: int, length: int, tag: int, body: Buffer) -> None:
    """Apply a request whose reply has no body, such as a flush or a new record. Writes are applied elsewhere."""
    if kind == FLUSH:
        copy.flush()
    elif kind in (messages.RECORD, JOIN):
        copy.accept(unpack(bytes(body), Record), joins=kind == JOIN)
    elif kind == messages.PING:
        copy.is_in_election |= tag == messages.FOR_AN_ELECTION
    elif kind == messages.KEEP_SUMS:
        copy.layers.is_on = True
    elif kind == messages.SET_SUMS:
        copy.set_sums(file, offset, body)
    elif kind == messages.CHECKED:
        copy.mark_checked(file, offset)
    elif kind == messages.LOSE:
        copy.lose(file, offset, length, tag)
    elif kind == messages.SET_WRITTEN:
        copy.set_written(offset, body)
    else:
        raise ValueError(f"a writer sent the unknown request {kind}")


def _query(copy: Copy, kind: int, file: int, offset: int, length: int, tag: int) -> bytes:
    """Return the body of the reply to a request that only reads, such as READ, EXTENTS or STAMPS."""
    if kind == READ:
        return copy.layers.read(file, offset, length)
    if kind == messages.EXTENTS:
        extents = copy.layers.extents(file, offset, offset + length, tag)
        return b"".join(PAIR.pack(start, end) for start, end in extents)
    if kind == messages.DIGESTS:
        return copy.digests(file, offset, length)
    if kind == messages.CHECK:
        return copy.check(file, offset, length)
    if kind == messages.SUMS:
        return copy.digest_of_sums(file, offset)
    if kind == messages.UNCHECKED:
        return copy.unchecked()
    if kind == messages.WRITTEN:
        return copy.written()
    return copy.stamps(file, offset, length)
