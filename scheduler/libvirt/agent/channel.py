"""The agent's end of a connection: it reads a call, runs its handler, and sends the answer."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeVar

import msgpack
import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused, TryAgain
from scheduler.libvirt.wire import (
    BROKEN,
    CONNECT_S,
    HEARTBEAT_S,
    KEEP_S,
    Access,
    Call,
    FrameKind,
    Frames,
    answer_type,
    first_error,
    pack,
    pack_error,
    unpack,
)

if TYPE_CHECKING:  # the network agent runs without libvirt's binding
    from scheduler.libvirt.agent.host import Host

UPLOAD_SILENCE_S = 300.0
"""A caller that died without closing its connection must not keep a disk locked for ever."""

log = structlog.get_logger("scheduler.agent")


class CallerLeft(TryAgain):
    """The caller's connection broke during an upload or download."""


class Channel:
    """What a handler can do with its connection beside answering."""

    def __init__(self, frames: Frames) -> None:
        self._frames = frames
        self._done: float | None = None
        self._beating = trio.Lock()
        self._is_over = False
        self._is_unframed = False

    def progress(self, done: float) -> None:
        """How much is done, 0..1. The next heartbeat carries it."""
        self._done = done

    async def pieces(self) -> AsyncIterator[bytes]:
        """The caller's upload. Raises CallerLeft unless it arrives whole."""
        while True:
            try:
                with trio.fail_after(UPLOAD_SILENCE_S):
                    kind, body = await self._frames.receive()
            except BROKEN as error:
                raise CallerLeft("the upload was interrupted") from error
            if kind == FrameKind.END:
                return
            yield body

    def unframed(self) -> trio.abc.Stream:
        """The connection, for reading an upload that has no frames. Heartbeats and the answer go on as usual."""
        self._is_unframed = True
        return self._frames.stream

    async def send(self, data: bytes) -> None:
        """The next bytes of a download. Raises CallerLeft."""
        try:
            await self._frames.send_data(data)
        except BROKEN as error:
            raise CallerLeft("the download was interrupted") from error

    async def tunnel(self) -> trio.abc.Stream:
        """The connection as a plain stream, until the handler returns. No answer or error is sent after this."""
        await self.finish(FrameKind.TUNNEL, b"")
        return self._frames.stream

    async def finish(self, kind: FrameKind, body: bytes) -> None:
        """Send the last frame, once."""
        async with self._beating:
            if not self._is_over:
                self._is_over = True
                with suppress(*BROKEN):
                    await self._frames.send(kind, body)
                    with trio.move_on_after(CONNECT_S):  # once a write fails, TLS lets the caller read no answer
                        while self._is_unframed and await self._frames.stream.receive_some():
                            pass

    async def beat(self, caller_left: Callable[[], None]) -> None:
        """Send heartbeats until the last frame."""
        while True:
            await trio.sleep(HEARTBEAT_S)
            async with self._beating:
                if self._is_over:
                    return
                try:
                    await self._frames.send(FrameKind.HEARTBEAT, pack(self._done))
                except BROKEN:
                    caller_left()
                    return


class Answering(Protocol):
    """The state of a compute agent or a network agent. See `Host` for the members."""

    name: str
    access: Access

    def error_of(self, error: OSError) -> HypervisorError: ...

    def changed(self) -> None: ...


S = TypeVar("S", bound=Answering)
Handler: TypeAlias = Callable[[S, Any, Channel], Awaitable[Any]]
"""Carries out a call and returns its answer. Raises HypervisorError."""
Handlers: TypeAlias = Mapping[type[Call[Any]], "Handler[Host]"]


async def answer(host: S, handlers: Mapping[type[Call[Any]], Handler[S]], stream: trio.abc.Stream) -> None:
    """Answer a connection's call, and those that may follow it: see `Call.keeps_connection`."""
    frames = Frames(stream)
    with suppress(*BROKEN, Refused):
        with trio.fail_after(CONNECT_S):
            await frames.prove_key(host.access.key, as_agent=True)
            _, body = await frames.receive()
        while await _answer_call(host, handlers, frames, body):
            with trio.fail_after(2 * KEEP_S):
                _, body = await frames.receive()


async def _answer_call(host: S, handlers: Mapping[type[Call[Any]], Handler[S]], frames: Frames, body: bytes) -> bool:
    """Returns whether the connection can take another call."""
    name, fields = msgpack.unpackb(body)
    channel = Channel(frames)
    kind = next((kind for kind in handlers if kind.__name__ == name), None)
    if kind is None:
        error = Refused(f"host {host.name} runs an earlier version of Ringstead, which lacks {name}; upgrade it")
        await channel.finish(FrameKind.ERROR, pack_error(error))
        return False
    async with trio.open_nursery() as nursery:
        nursery.start_soon(channel.beat, nursery.cancel_scope.cancel if kind.cancellable else lambda: None)
        await channel.finish(*await _outcome(host, handlers[kind], kind, fields, channel))
        nursery.cancel_scope.cancel()
    return kind.keeps_connection


async def _outcome(
    host: S, handler: Handler[S], kind: type[Call[Any]], fields: bytes, channel: Channel
) -> tuple[FrameKind, bytes]:
    try:
        with first_error():
            result = await handler(host, unpack(fields, kind), channel)
        return FrameKind.ANSWER, pack(result, None if result is None else answer_type(kind))
    except HypervisorError as error:
        return FrameKind.ERROR, pack_error(error)
    except OSError as error:
        return FrameKind.ERROR, pack_error(host.error_of(error))
    except Exception as error:  # one bad call must not end the other calls
        log.exception("a call failed", call=kind.__name__)
        return FrameKind.ERROR, pack_error(
            Refused(f"host {host.name}: {kind.__name__} failed ({error!r}); see its log")
        )
    finally:
        if kind.changes:
            host.changed()
