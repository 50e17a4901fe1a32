"""The process on a host that reads one export from a socket, and writes its disks to NBD servers.

Problem: the file is a member's, and inflating it takes every core that it can get. The agent must stay responsive.

Idea: a sandboxed process with limited memory and time gets only the sockets. It takes a `Job` as JSON, and prints a
`Result`. One thread parses and hashes. Others inflate and send, and do not wait for each write's reply.

Invariant: it ends when its standard input does, so it never writes on after its agent has died.
"""

from __future__ import annotations

import codecs
import errno
import json
import os
import resource
import socket
import struct
import sys
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from itertools import chain
from typing import Final

from scheduler.images import sandbox
from scheduler.images.reader import CHUNK_BYTES, Piece
from scheduler.server_import.machine import BadFile
from scheduler.server_import.reading import HEAD_BYTES, fingerprint, open_export
from scheduler.server_import.stream import Batch, Extent

THREADS_MAX: Final = 4
"""The host's other cores are for its guests."""
MEMORY_BYTES_MAX: Final = 1 << 30
_UNANSWERED_MAX: Final = 8
_PIECES_MAX: Final = 512
"""The buffers of one `sendmsg`; Linux takes 1024."""
_REQUEST: Final = struct.Struct(">IHHQQI")
_REQUEST_MAGIC, _WRITE = 0x25609513, 1
_REPLY: Final = struct.Struct(">4xI8x")


@dataclass(frozen=True)
class Job:
    """`source` and `disks` are descriptors of sockets. The latter are past NBD's handshake, and have simple replies."""

    source: int
    size_bytes: int
    fingerprint: str
    disks: list[int]
    state_bytes_max: int
    cpu_s_max: int


@dataclass(frozen=True)
class Result:
    """The outcome of an import. Without `damage` and `failure`, every write has been answered. The caller flushes."""

    damage: str = ""
    failure: str = ""
    """What went wrong that is not the file's fault."""
    firmware_state: dict[str, str] = field(default_factory=dict)
    """In hex, by key."""


class _NbdDisk:
    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._socket.setblocking(True)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * CHUNK_BYTES)
        self._replies = self._socket.makefile("rb")
        self._lock = threading.Lock()
        self._unanswered = 0

    def write(self, extent: Extent) -> None:
        pieces: list[Piece] = [_REQUEST.pack(_REQUEST_MAGIC, 0, _WRITE, 0, extent.offset, extent.size_bytes)]
        pieces += extent.pieces if len(extent.pieces) <= _PIECES_MAX else [b"".join(extent.pieces)]
        with self._lock:
            if (sent_bytes := self._socket.sendmsg(pieces)) < _REQUEST.size + extent.size_bytes:
                self._socket.sendall(b"".join(pieces)[sent_bytes:])
            self._unanswered += 1
            self.wait(_UNANSWERED_MAX)

    def wait(self, unanswered_max: int) -> None:
        while self._unanswered > unanswered_max:
            reply = self._replies.read(_REPLY.size)
            self._unanswered -= 1
            if error := _REPLY.unpack(reply)[0] if len(reply) == _REPLY.size else errno.EIO:
                raise OSError("the storage is full" if error == errno.ENOSPC else "a disk cannot be written")


class _State:
    """The beginning of a small disk, in memory."""

    def __init__(self, size_bytes: int) -> None:
        self.data = bytearray(size_bytes)

    def write(self, extent: Extent) -> None:
        place = memoryview(self.data)[extent.offset : extent.offset + extent.size_bytes]
        place[:] = b"".join(extent.pieces)[: len(place)]


def _received(source: socket.socket, size_bytes: int) -> Iterator[bytes]:
    while size_bytes > 0:
        if not (chunk := source.recv(min(size_bytes, CHUNK_BYTES))):
            raise OSError("the upload was interrupted")
        size_bytes -= len(chunk)
        yield chunk


def _write_all(batches: Iterable[Batch], targets: Mapping[str, _NbdDisk | _State]) -> None:
    def write(batch: Batch) -> None:
        for extent in batch():
            targets[extent.key].write(extent)

    thread_count = min(THREADS_MAX, len(os.sched_getaffinity(0)) + 1)
    running: deque[Future[None]] = deque()
    with ThreadPoolExecutor(thread_count) as threads:
        for batch in batches:
            running.append(threads.submit(write, batch))
            if len(running) > thread_count + 1:
                running.popleft().result()
        for each in running:
            each.result()


def _run(job: Job) -> Result:
    source = socket.socket(fileno=job.source)
    source.setblocking(True)
    servers = [_NbdDisk(each) for each in job.disks]
    confine(job.cpu_s_max)
    threading.Thread(target=_end_with_agent, daemon=True).start()
    head = b"".join(_received(source, min(HEAD_BYTES, job.size_bytes)))
    if fingerprint(head) != job.fingerprint:
        return Result(failure="the file has changed since the import was planned")
    export = open_export(chain([head], _received(source, job.size_bytes - len(head))))
    disks = {disk.key: each for disk, each in zip(export.machine.disks, servers, strict=True)}
    state = {key: _State(job.state_bytes_max) for key in export.machine.firmware_state}
    _write_all(export.batches(), {**disks, **state})
    for disk in disks.values():
        disk.wait(0)
    return Result(firmware_state={key: each.data.rstrip(b"\0").hex() for key, each in state.items()})


def confine(cpu_s_max: int) -> None:
    """Give up this process's rights, and limit its memory and time. Call it before any thread starts."""
    for encoding in ("utf-8-sig", "utf-16", "cp1252"):  # nothing can be imported afterwards
        codecs.lookup(encoding)
    limits = {resource.RLIMIT_DATA: MEMORY_BYTES_MAX, resource.RLIMIT_CPU: cpu_s_max, resource.RLIMIT_CORE: 0}
    for kind, limit in limits.items():
        with suppress(ValueError):  # it is lower already
            resource.setrlimit(kind, (limit, limit))
    sandbox.confine_self()


def _end_with_agent() -> None:
    os.read(0, 1)
    os._exit(1)


def main() -> None:
    try:
        result = _run(Job(**json.loads(sys.argv[1])))
    except BadFile as error:
        result = Result(damage=str(error))
    except OSError as error:
        result = Result(failure=error.strerror or str(error))
    print(json.dumps(asdict(result)))


if __name__ == "__main__":
    main()
