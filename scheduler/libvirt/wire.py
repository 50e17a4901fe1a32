"""Calls to an agent: one connection for each, with progress, uploads, downloads and tunnels.

Problem: calls last from a millisecond to hours, some carry whole disks, and a host can vanish during any of them.

Idea: a call is a frozen dataclass that names its answer's type. While it runs, the agent sends a heartbeat each second, so
one short timeout fits every call. A frame is a kind, a length and a body.

Rejected: many calls at once on one connection. A TLS handshake costs little beside a call to libvirt, and a slow upload
then delays nothing else. Only the short calls that go to all hosts again and again follow each other on a kept connection.

Invariant: nothing is sent or parsed before both ends have proved the cluster key.
"""

from __future__ import annotations

import hashlib
import hmac
import math
import os
import ssl
import struct
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cached_property, partial
from typing import Any, ClassVar, Final, Generic, TypeVar, cast, get_args

import msgpack
import trio
from cattrs.preconf.msgpack import make_converter

from scheduler.drivers import hypervisor
from scheduler.drivers.hypervisor import HypervisorError, Progress, Refused, Unreachable
from scheduler.libvirt.omitted_fields import omitting_defaults
from scheduler.libvirt.shared_texts import sharing_texts
from storage_node.wire.sockets import unix_name

A = TypeVar("A")

UNIX: Final = "unix:"
HEARTBEAT_S: Final = 1.0
SILENCE_S: Final = 30.0
"""How long a caller waits for the next heartbeat."""
CONNECT_S: Final = 10.0
KEEP_S: Final = 40.0
"""How long a caller uses an idle connection again. The agent waits twice as long."""
KEPT_MAX: Final = 2
"""Idle connections to one agent."""
KEPT_BYTES_MAX: Final = 128 << 10
"""After a larger call or answer, a connection is closed: the buffers of TLS never shrink."""
FRAME_BYTES_MAX: Final = 64 << 20
PIECE_BYTES: Final = 1 << 20
BROKEN: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError)
NO_ANSWER: Final = "NO_ANSWER"
"""The code of an Unreachable that means: the agent itself is silent."""
CONVERTER: Final = sharing_texts(omitting_defaults(make_converter()))
_MAGIC: Final = b"RSC1"
_NONCE_BYTES: Final = 32
_HEAD: Final = struct.Struct(">BI")


class Call(Generic[A]):
    """A request to an agent, which answers with an `A`."""

    changes: ClassVar[bool] = True
    """Whether it may change the host's report."""
    cancellable: ClassVar[bool] = False
    """Whether the agent stops when the caller goes away. Otherwise it finishes the work."""
    silence_s: ClassVar[float | None] = None
    """In place of SILENCE_S."""
    keeps_connection: ClassVar[bool] = False
    """Whether another such call may follow on its connection. It must be harmless to get it twice, and have no upload."""

    @cached_property
    def packed(self) -> bytes:
        """The body of its frame. A call that goes to many hosts is packed once."""
        return pack([type(self).__name__, pack(self)])


def answer_type(kind: type[Call[Any]]) -> Any:
    """The `A` of a call class."""
    return get_args(cast("Any", kind).__orig_bases__[0])[0]


@dataclass(frozen=True)
class Access:
    """What admits a process to agents, and an agent to callers. Without TLS contexts, only the key is proved."""

    key: bytes = field(repr=False)
    client_tls: ssl.SSLContext | None = None
    server_tls: ssl.SSLContext | None = None


class FrameKind(IntEnum):
    CALL = 1
    ANSWER = 2
    ERROR = 3
    HEARTBEAT = 4
    DATA = 5
    END = 6
    TUNNEL = 7
    """After this frame, the connection is a plain stream of bytes."""


class Frames:
    """Frames over a stream. It never reads ahead, so the stream can become a tunnel. Raises one of BROKEN."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self._sending = trio.Lock()

    async def send(self, kind: FrameKind, body: bytes = b"") -> None:
        """Send one frame. Several tasks may send."""
        async with self._sending:
            await self.stream.send_all(_HEAD.pack(kind, len(body)) + body[:PIECE_BYTES])
            for start in range(PIECE_BYTES, len(body), PIECE_BYTES):  # TLS would copy all of it, for each host
                await self.stream.send_all(body[start : start + PIECE_BYTES])

    async def send_data(self, data: bytes) -> None:
        """Send data of any length, as DATA frames."""
        for start in range(0, len(data), PIECE_BYTES):
            await self.send(FrameKind.DATA, data[start : start + PIECE_BYTES])

    async def receive(self) -> tuple[int, bytes]:
        kind, length = _HEAD.unpack(await self.read(_HEAD.size))
        if length > FRAME_BYTES_MAX:
            raise trio.BrokenResourceError(f"a frame of {length:,} bytes is too large")
        return kind, await self.read(length)

    async def read(self, length: int) -> bytes:
        """Read exactly that many bytes."""
        pieces = []
        while length:
            if not (piece := await self.stream.receive_some(length)):
                raise trio.BrokenResourceError("the connection was closed")
            pieces.append(piece)
            length -= len(piece)
        return b"".join(pieces)

    async def prove_key(self, key: bytes, *, as_agent: bool) -> None:
        """Prove to each other that both ends have the cluster's key. Raises Refused if the other end has another key."""
        mine = os.urandom(_NONCE_BYTES)
        await self.stream.send_all(_MAGIC + mine)
        if await self.read(len(_MAGIC)) != _MAGIC:
            raise trio.BrokenResourceError("another program answers there")
        theirs = await self.read(_NONCE_BYTES)
        own_role, other_role = (b"agent", b"caller") if as_agent else (b"caller", b"agent")
        await self.stream.send_all(hmac.digest(key, b"compute " + own_role + mine + theirs, hashlib.sha256))
        expected = hmac.digest(key, b"compute " + other_role + theirs + mine, hashlib.sha256)
        if not hmac.compare_digest(await self.read(len(expected)), expected):
            raise Refused("the other end has another cluster key")


def pack(value: Any, kind: Any = None) -> bytes:
    return cast("bytes", msgpack.packb(CONVERTER.unstructure(value, kind)))


def unpack(data: bytes, kind: Any) -> Any:
    """The reverse of `pack`. Unknown fields are ignored."""
    if kind in (None, type(None)):
        return None
    return CONVERTER.structure(msgpack.unpackb(data, strict_map_key=False), kind)


def pack_error(error: HypervisorError) -> bytes:
    """The body of an ERROR frame."""
    name = next(kind.__name__ for kind in type(error).__mro__ if getattr(hypervisor, kind.__name__, None) is kind)
    return pack([name, str(error), error.code])


def _unpack_error(body: bytes) -> HypervisorError:
    name, message, code = msgpack.unpackb(body)
    kinds = {kind.__name__: kind for kind in HypervisorError.__subclasses__()}
    return kinds.get(name, Refused)(message, code)


def is_unknown_call(error: HypervisorError, call: Call[Any]) -> bool:
    """Whether an agent has refused a call because its release lacks it. Earlier releases say so only in words."""
    return isinstance(error, Refused) and f"which lacks {type(call).__name__};" in str(error)


def split_address(address: str) -> tuple[str, int]:
    """Split `HOST:PORT` or `[IPV6]:PORT` into host and port. Raises ValueError."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


@contextmanager
def first_error() -> Iterator[None]:
    """Raise the first error of an exception group as it is. Put it around a nursery."""
    try:
        yield
    except BaseExceptionGroup as group:
        error = group.subgroup(Exception)
        if error is None:
            raise
        while isinstance(error.exceptions[0], BaseExceptionGroup):
            error = error.exceptions[0]
        raise error.exceptions[0] from error.exceptions[0].__cause__


class KeptConnections:
    """The idle connections of one caller, by address. It keeps none except while `run` runs."""

    def __init__(self) -> None:
        self.is_keeping = False
        self._idle: dict[str, list[tuple[trio.abc.Stream, float]]] = {}

    async def run(self) -> None:
        """Close the connections that have been idle for too long, and all of them when cancelled."""
        self.is_keeping = True
        try:
            while True:
                await trio.sleep(KEEP_S / 2)
                await self._close(trio.current_time() - KEEP_S)
        finally:
            self.is_keeping = False
            await self._close(math.inf)

    def take(self, address: str) -> trio.abc.Stream | None:
        """The connection that was used last, if there is one."""
        idle = self._idle.get(address)
        return idle.pop()[0] if idle else None

    async def give_back(self, address: str, stream: trio.abc.Stream) -> None:
        """Keep a connection whose call was answered, or close it."""
        if self.is_keeping and len(idle := self._idle.setdefault(address, [])) < KEPT_MAX:
            idle.append((stream, trio.current_time()))
        else:
            await trio.aclose_forcefully(stream)

    async def _close(self, before_s: float) -> None:
        old = [stream for idle in self._idle.values() for stream, since_s in idle if since_s < before_s]
        self._idle = {key: [each for each in idle if each[1] >= before_s] for key, idle in self._idle.items() if idle}
        for stream in old:
            await trio.aclose_forcefully(stream)


@dataclass(frozen=True)
class Agent:
    """The caller's end. `address` is `HOST:PORT` or `unix:PATH`. Every method raises only HypervisorError."""

    name: str
    address: str
    access: Access
    kept: KeptConnections | None = field(default=None, compare=False, repr=False)

    async def call(
        self, call: Call[A], progress: Progress = lambda done: None, upload: AsyncIterable[bytes] | None = None
    ) -> A:
        """The answer. The agent reads `upload` from `Channel.pieces`; errors of `upload` itself pass through."""
        if call.keeps_connection and self.kept is not None and self.kept.is_keeping:
            body = await self.call_packed(call.packed, self.kept, progress, call.silence_s)
            return cast("A", unpack(body, answer_type(type(call))))
        return await self.call_with(call, None if upload is None else partial(_upload, upload), progress)

    async def call_packed(
        self,
        call: bytes,
        kept: KeptConnections,
        progress: Progress = lambda done: None,
        silence_s: float | None = None,
    ) -> bytes:
        """Send `Call.packed` of a call that keeps its connection, and return the packed answer."""
        stream, first = kept.take(self.address), None
        try:
            if stream is None or (first := await self._ask_again(stream, call, silence_s)) is None:
                stream = await self._open(call)
            _, body = await self._next(Frames(stream), progress, silence_s, first)
        except BaseException:
            if stream is not None:
                await trio.aclose_forcefully(stream)
            raise
        if max(len(call), len(body)) > KEPT_BYTES_MAX:
            await trio.aclose_forcefully(stream)
        else:
            await kept.give_back(self.address, stream)
        return body

    async def _ask_again(
        self, stream: trio.abc.Stream, call: bytes, silence_s: float | None
    ) -> tuple[int, bytes] | None:
        """Send a call on a kept connection, and return the first frame. A silent host is noticed as soon as on a new one.

        None if the agent has closed the connection, as after its restart, or as earlier releases always do.
        """
        frames = Frames(stream)
        with self._silence(), trio.fail_after(silence_s or CONNECT_S):
            try:
                await frames.send(FrameKind.CALL, call)
                return await frames.receive()
            except (OSError, trio.BrokenResourceError):
                await trio.aclose_forcefully(stream)
                return None

    async def call_with(
        self,
        call: Call[A],
        send: Callable[[trio.abc.Stream], Awaitable[None]] | None,
        progress: Progress = lambda done: None,
    ) -> A:
        """Make a call like `call`, while `send` writes to the connection, as for `Channel.unframed`.

        `send` returns if the connection breaks.
        """
        async with await self._open(call.packed) as stream:
            with first_error():
                async with trio.open_nursery() as nursery:
                    if send is not None:
                        nursery.start_soon(send, stream)
                    _, body = await self._next(Frames(stream), progress, call.silence_s)
                    nursery.cancel_scope.cancel()
        return cast("A", unpack(body, answer_type(type(call))))

    @asynccontextmanager
    async def download(self, call: Call[None]) -> AsyncIterator[AsyncIterator[bytes]]:
        """What the agent gives to `Channel.send`. An error before its first piece is raised on entering."""

        async def pieces(kind: int, body: bytes) -> AsyncGenerator[bytes, None]:
            while kind == FrameKind.DATA:
                yield body
                kind, body = await self._next(frames)

        async with await self._open(call.packed) as stream:
            frames = Frames(stream)
            async with aclosing(pieces(*await self._next(frames))) as found:
                yield found

    async def tunnel(self, call: Call[None]) -> trio.abc.Stream:
        """The other end of the agent's `Channel.tunnel`. The caller closes it."""
        stream = await self._open(call.packed)
        try:
            kind, _ = await self._next(Frames(stream))
            assert kind == FrameKind.TUNNEL, kind
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream

    async def _open(self, call: bytes) -> trio.abc.Stream:
        with self._silence(), trio.fail_after(CONNECT_S):
            stream: trio.abc.Stream
            if self.address.startswith(UNIX):
                with unix_name(self.address.removeprefix(UNIX)) as path:
                    stream = await trio.open_unix_socket(path)
            else:
                host, port = split_address(self.address)
                stream = await trio.open_tcp_stream(host, port)
                if self.access.client_tls is not None:
                    stream = trio.SSLStream(stream, self.access.client_tls, server_hostname=host, https_compatible=True)
            try:
                frames = Frames(stream)
                await frames.prove_key(self.access.key, as_agent=False)
                _untie(stream)
                await frames.send(FrameKind.CALL, call)
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            return stream

    async def _next(
        self,
        frames: Frames,
        progress: Progress = lambda done: None,
        silence_s: float | None = None,
        received: tuple[int, bytes] | None = None,
    ) -> tuple[int, bytes]:
        while True:
            if received is None:
                with self._silence(), trio.fail_after(silence_s or SILENCE_S):
                    received = await frames.receive()
            (kind, body), received = received, None
            if kind == FrameKind.ERROR:
                raise _unpack_error(body)
            if kind != FrameKind.HEARTBEAT:
                return kind, body
            if (done := msgpack.unpackb(body)) is not None:
                progress(done)

    @contextmanager
    def _silence(self) -> Iterator[None]:
        try:
            yield
        except BROKEN as error:
            cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
            reason = getattr(cause, "strerror", "") or str(cause) or "timed out"
            raise Unreachable(f"host {self.name} does not answer at {self.address}: {reason}", NO_ANSWER) from error
        except Refused as error:
            raise Refused(f"host {self.name} at {self.address}: {error}") from error


def _untie(stream: trio.abc.Stream) -> None:
    """Let a TLS stream be freed as soon as it is dropped. Call it after the handshake.

    trio's stream refers to itself through its handshake, so its buffers would wait for the garbage collector. That seldom
    runs here, and closed connections came to 150 MB among 100 hosts.
    """
    with suppress(AttributeError):
        cast("Any", stream)._handshook._afn = None


async def _upload(pieces: AsyncIterable[bytes], stream: trio.abc.Stream) -> None:
    """Send these pieces as DATA frames, and then END.

    A broken connection is left for the reader to report: the agent may have said why it closed.
    """
    frames = Frames(stream)
    async for piece in pieces:
        try:
            await frames.send_data(piece)
        except BROKEN:
            return
    try:
        await frames.send(FrameKind.END)
    except BROKEN:
        return


async def relay(one: trio.abc.Stream, other: trio.abc.Stream) -> None:
    """Copy bytes both ways until either end closes."""

    async def copy(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        try:
            while data := await source.receive_some(PIECE_BYTES):
                await target.send_all(data)
        except BROKEN:
            pass
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy, one, other)
        nursery.start_soon(copy, other, one)
