"""The disk services' connections to each other, at one port.

Problem: the port carries both calls and the requests to copies. A slow disk must hold up neither the event loop nor other
disks.

Idea: a connection for a copy begins with one byte that says so. Then both kinds go on as the agents' do: TLS where the
nodes have certificates, and proof of the cluster key. After that a copy's connection gets a thread, which blocks on the
socket and on the disk in turn. So a request wakes one thread. own_copy.py has the way to a host's own copies.

The state of TLS cannot leave a process. So from data format 5 on, a connection names its set before the handshake, and goes
to the process that has that set. The name proves nothing: that process asks for the key as the service would.

Invariant: a connection from the network gets a thread only after it has proved the cluster key.
"""

from __future__ import annotations

import errno
import socket
import ssl
import threading
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias, TypeVar, cast

import structlog
import trio

from scheduler.drivers.hypervisor import Progress, Refused
from scheduler.libvirt.ring_disks.answering import answer_requests
from scheduler.libvirt.ring_disks.copy import Request
from scheduler.libvirt.ring_disks.messages import READ, WRITE
from scheduler.libvirt.ring_disks.own_copy import OwnCopyPipe, Shared, answer_own_requests
from scheduler.libvirt.ring_disks.pipes import SocketPipe
from scheduler.libvirt.ring_disks.session import Session
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.wire import BROKEN, CONNECT_S, UNIX, Access, Agent, Call, Frames, KeptConnections, split_address

A = TypeVar("A")
_Loop: TypeAlias = Callable[[socket.socket, Session], None]

_FOR_A_COPY: Final = b"D"
_FOR_A_SET: Final = b"S"
"""The set's id follows."""
_GROUP_BYTES: Final = 32
_UNIT_BYTES: Final = 64 << 10
_SOCKET_BYTES: Final = 4 << 20
_KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 5, socket.TCP_KEEPCNT: 3}

log = structlog.get_logger("scheduler.disks")


def work_of(request_count: int, size_bytes: int) -> int:
    """Return the measure of a set's load: each request counts 1, and so do each 64 KiB of data."""
    return request_count + size_bytes // _UNIT_BYTES


class _CountedSession(Session):
    """A session that counts its work. `group` is the set that its connection has named, if any."""

    def __init__(self, find: Callable[[str], LocalStore | None], connection: socket.socket, group: str) -> None:
        super().__init__(find, connection.sendall)
        self.group = group
        self.work = 0

    def handle(self, requests: list[Request]) -> bool:
        """Count a batch as if all its requests were like the first, and answer it."""
        if requests:
            kind, _, _, length, _, _ = requests[0]
            self.work += len(requests) * work_of(1, length if kind in (READ, WRITE) else 0)
        return super().handle(requests)


class _ExactStream:
    """As much of a trio stream as `Frames.prove_key` needs."""

    def __init__(self, pipe: SocketPipe) -> None:
        self._pipe = pipe

    async def send_all(self, data: bytes) -> None:
        self._pipe.send(data)
        await self._pipe.sent()

    async def receive_some(self, size_bytes: int) -> bytes:
        return bytes(await self._pipe.receive_exactly(size_bytes))


def enlarge_buffers(connection: socket.socket) -> None:
    """Enlarge the buffers of a Unix socket, which does not grow them by itself."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BYTES)


class Sockets:
    """The real `Network`: it calls and connects to other hosts, and answers their connections."""

    def __init__(self, access: Access, find: Callable[[str], LocalStore | None]) -> None:
        self._access = access
        self._find = find
        self.kept = KeptConnections()
        self._lock = threading.Lock()
        self._served: dict[socket.socket, threading.Thread] = {}
        self._sessions: set[_CountedSession] = set()

    def work(self) -> Counter[str]:
        """Return by set how much work the open connections have brought to this process's copies."""
        work: Counter[str] = Counter()
        with self._lock:
            for session in self._sessions:
                work[session.group] += session.work
        return work

    async def call(self, name: str, address: str, call: Call[A], heartbeat: Progress) -> A:
        """Send a call to the disk service at an address, and return its answer. Raises HypervisorError."""
        kept = None if address.startswith(UNIX) else self.kept  # a worker's socket has no TLS, and does not last
        return await Agent(name, address, self._access, kept).call(call, heartbeat)

    async def connect(self, address: str, group: str = "") -> SocketPipe:
        """Return a pipe to the copies at an address; see `Network.connect`. Raises OSError."""
        if not address:
            ours, theirs = socket.socketpair()
            enlarge_buffers(theirs)
            shared: Shared = deque()
            self._start_thread(theirs, group, partial(answer_own_requests, shared=shared))
            return OwnCopyPipe(ours, shared)
        host, port = split_address(address)
        try:
            async with await trio.open_tcp_stream(host, port) as stream:
                await stream.send_all(_FOR_A_SET + group.encode() if group else _FOR_A_COPY)
                connection = socket.socket(fileno=stream.socket.detach())
                return await self._secured(connection, host)
        except (trio.BrokenResourceError, Refused) as error:
            raise OSError(errno.ECONNREFUSED, str(error)) from error

    async def _secured(self, connection: socket.socket, server: str | None) -> SocketPipe:
        """Return a pipe on a new connection, after TLS if that is configured, and after the proof of the cluster key.

        `server` is the host that was dialled; None on the answering end. On failure the connection is closed.
        """
        try:
            connection.setblocking(False)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEPALIVE.items():
                connection.setsockopt(socket.IPPROTO_TCP, option, value)
            context = self._access.client_tls if server else self._access.server_tls
            if context is not None:
                connection = context.wrap_socket(
                    connection, server_side=server is None, server_hostname=server, do_handshake_on_connect=False
                )
                await _shake_hands(connection)
        except BaseException:
            connection.close()
            raise
        pipe = SocketPipe(connection)
        try:
            frames = Frames(cast("trio.abc.Stream", _ExactStream(pipe)))
            await frames.prove_key(self._access.key, as_agent=server is None)
        except BaseException:
            pipe.close()
            raise
        return pipe

    async def accept(
        self,
        answer: Callable[[trio.abc.Stream], Awaitable[None]],
        route: Callable[[socket.socket, str], Awaitable[None]],
        stream: trio.SocketStream,
    ) -> None:
        """Serve one incoming connection. `route` gets one for a copy, with its set, and `answer` one with a call."""
        with suppress(*BROKEN, Refused):
            with trio.fail_after(CONNECT_S):
                first = await stream.socket.recv(1, socket.MSG_PEEK)
                if first in (_FOR_A_COPY, _FOR_A_SET):
                    head = await Frames(stream).read(1 + _GROUP_BYTES if first == _FOR_A_SET else 1)
                    await route(socket.socket(fileno=stream.socket.detach()), head[1:].decode(errors="replace"))
                    return
            tls = self._access.server_tls
            if tls is None:
                await answer(stream)
            else:
                await answer(trio.SSLStream(stream, tls, server_side=True, https_compatible=True))

    async def accept_for_copy(self, connection: socket.socket, group: str) -> None:
        """Have a writer prove the key on a new connection, and give that a thread. On failure it is closed."""
        with suppress(*BROKEN, Refused), trio.fail_after(CONNECT_S):
            pipe = await self._secured(connection, None)
            self._start_thread(pipe.socket, group, answer_requests)

    def _start_thread(self, connection: socket.socket, group: str, loop: _Loop) -> None:
        """Start the thread that answers a writer on this connection. Raises OSError if no thread can start."""
        connection.setblocking(True)
        session = _CountedSession(self._find, connection, group)
        thread = threading.Thread(target=self._answer, args=(connection, session, loop), name="copy", daemon=True)
        with self._lock:
            try:
                thread.start()
            except RuntimeError as error:
                connection.close()
                raise OSError(errno.EAGAIN, str(error)) from error
            self._served[connection] = thread
            self._sessions.add(session)

    def _answer(self, connection: socket.socket, session: _CountedSession, loop: _Loop) -> None:
        """Answer one writer's requests until its connection ends, and then clean up. It runs in its own thread."""
        try:
            loop(connection, session)
        except OSError:
            pass
        except Exception:
            log.exception("a writer's request has failed")
        finally:
            session.close()
            with self._lock:
                del self._served[connection]
                self._sessions.remove(session)
                connection.close()

    def await_writers(self, wait_s: float) -> None:
        """Wait until the connected writers have left this host's copies, or for that long. Blocks."""
        deadline_s = time.monotonic() + wait_s
        with self._lock:
            threads = list(self._served.values())
        for thread in threads:
            thread.join(max(0.0, deadline_s - time.monotonic()))

    def close(self, wait_s: float) -> None:
        """End all connections of copies, and wait up to `wait_s` for their threads. Blocks."""
        with self._lock:
            threads = list(self._served.values())
            for connection in self._served:
                with suppress(OSError):
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)  # below TLS, whose state is the thread's
        for thread in threads:
            thread.join(wait_s / len(threads))


async def _shake_hands(connection: ssl.SSLSocket) -> None:
    """Complete the TLS handshake of a non-blocking socket."""
    while True:
        try:
            connection.do_handshake()
            return
        except ssl.SSLWantReadError:
            await trio.lowlevel.wait_readable(connection)
        except ssl.SSLWantWriteError:
            await trio.lowlevel.wait_writable(connection)
