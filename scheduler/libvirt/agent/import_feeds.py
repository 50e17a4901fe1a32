"""Passes the files of imports to their processes, also across a broken connection, and limits how many run on a host.

Problem: checksums and decompressors can't begin in the middle of a file, and their state can't be stored.

Idea: after a break the import's process stays, and waits. The next sender asks how much has arrived, compares a hash of
that with its own file, and sends the rest. A waiting import gives up as soon as another one needs its place.
So does one whose sender is very slow.

Invariant: a process gets the bytes of one file, each once and in order.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio
import xxhash

from scheduler.drivers.hypervisor import HypervisorError, TryAgain
from scheduler.libvirt.calls.imports import Arrived, ImportDisks, PauseImport
from scheduler.libvirt.wire import BROKEN, PIECE_BYTES, first_error
from scheduler.parsing.parser_pool import FairTurns

RUNNING_MAX: Final = 2
"""Each import takes up to four cores and 1 GiB from the host's guests. A project runs one at a time."""
SILENCE_S: Final = 300.0
"""After this long, a connection counts as broken."""
RESUME_S: Final = 3600.0
"""How long an import waits for its next sender, which first reads all that has been sent."""
SLOW_S: Final = 300.0
SLOW_BYTES: Final = 30 << 20
"""A sender is slow once it has been awaited SLOW_S for this much. That is 100 KiB/s, or three hours for a GiB."""
_TOO_SLOW: Final = (
    f"less than {SLOW_BYTES >> 20} MiB arrived in {SLOW_S / 60:.0f} minutes while another import waited; "
    "import the file over a faster connection"
)
_LOOK_S: Final = 1.0
_GONE: Final = "the import can no longer go on from where it broke off"


class _Pace:
    """Measures one sender. Only the time that is spent waiting for it counts, because the disks may be slow."""

    def __init__(self) -> None:
        self._received_bytes = 0
        self._waited_s = 0.0
        self._since_s: float | None = None

    async def receive(self, source: trio.abc.Stream, bytes_max: int) -> memoryview:
        """Read from the sender. The measurement begins anew after each SLOW_BYTES."""
        self._since_s = trio.current_time()
        data = memoryview(await source.receive_some(bytes_max))
        self._waited_s += trio.current_time() - self._since_s
        self._since_s = None
        self._received_bytes += len(data)
        if self._received_bytes >= SLOW_BYTES:
            self._received_bytes = 0
            self._waited_s = 0.0
        return data

    def is_slow(self) -> bool:
        """Tell whether the sender is being awaited, and has used up its time."""
        if self._since_s is None:
            return False
        return self._waited_s + trio.current_time() - self._since_s >= SLOW_S


class Feed:
    """The file of one import."""

    def __init__(self, call: ImportDisks, source: trio.abc.Stream, turns: FairTurns) -> None:
        self.call = call
        self.damage: str | None = None
        """The import's answer, once it has one."""
        self.failure = _GONE
        self._ended = trio.Event()
        self._turns = turns
        self._source: trio.abc.Stream | None = source
        self._offset = 0
        self._hash = xxhash.xxh3_128()
        self._copying = trio.CancelScope()
        self._paused = trio.Event()
        self._resumed = trio.Event()

    @property
    def arrived(self) -> Arrived:
        """What the process has been given."""
        return Arrived(self._offset, self._hash.hexdigest())

    async def run(self, target: trio.socket.SocketType) -> None:
        """Copy the file from one sender after the other. Closing `target` tells the process that no more will come.

        Raises TryAgain if the sender is slow, and another import could use its place.
        """
        with target:
            while self._source is not None:
                try:
                    await self._copy_unless_slow(self._source, target)
                finally:
                    self._source = None
                    self._paused.set()
                if self.call.can_resume and self._offset < self.call.size_bytes:
                    await self._await_sender()

    async def _copy_unless_slow(self, source: trio.abc.Stream, target: trio.socket.SocketType) -> None:
        pace = _Pace()
        with first_error():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._refuse_slow, pace)
                await self._copy(source, target, pace)
                nursery.cancel_scope.cancel()

    async def _refuse_slow(self, pace: _Pace) -> None:
        while True:
            await trio.sleep(_LOOK_S)
            if pace.is_slow() and self._turns.is_awaited(self.call.project):
                raise TryAgain(_TOO_SLOW)

    async def _copy(self, source: trio.abc.Stream, target: trio.socket.SocketType, pace: _Pace) -> None:
        with suppress(*BROKEN), self._copying:
            while left_bytes := self.call.size_bytes - self._offset:
                self._copying.deadline = trio.current_time() + SILENCE_S
                data = await pace.receive(source, min(PIECE_BYTES, left_bytes))
                self._copying.deadline = math.inf  # the disks may be slow
                if not data:
                    return
                while data:
                    sent_bytes = await target.send(data)
                    self._hash.update(data[:sent_bytes])
                    self._offset += sent_bytes
                    data = data[sent_bytes:]

    async def _await_sender(self) -> None:
        with trio.move_on_after(RESUME_S):
            while not (self._resumed.is_set() or self._turns.is_awaited(self.call.project)):
                with trio.move_on_after(_LOOK_S):
                    await self._resumed.wait()
        self._resumed = trio.Event()

    def end(self) -> None:
        """Wake all senders that wait for this import."""
        self._paused.set()
        self._ended.set()

    async def pause(self) -> Arrived:
        """Stop reading from the present sender, whose connection may look open although it is gone."""
        if not self._offset:  # it may be waiting for its turn
            return Arrived()
        self._copying.cancel()
        await self._paused.wait()
        return self.arrived

    async def resume(self, call: ImportDisks, source: trio.abc.Stream) -> str:
        """Go on with the rest of the file, and return the import's answer. Raises TryAgain."""
        if self._source is not None or call.after != self.arrived:
            raise TryAgain(_GONE)
        self._source = source
        self._copying = trio.CancelScope()
        self._paused = trio.Event()
        self._resumed.set()
        await self._ended.wait()
        if self.damage is None:
            raise TryAgain(self.failure)
        return self.damage


class Feeds:
    """The imports of one host. Each takes a turn before it starts its process."""

    def __init__(self) -> None:
        self.turns = FairTurns(RUNNING_MAX)
        self._by_server: dict[str, Feed] = {}

    @contextmanager
    def feeding(self, call: ImportDisks, source: trio.abc.Stream) -> Iterator[Feed]:
        """Let later senders find this import. Use it under the server's lock."""
        feed = self._by_server[call.server_id] = Feed(call, source, self.turns)
        try:
            yield feed
        except HypervisorError as error:
            feed.failure = str(error)
            raise
        finally:
            del self._by_server[call.server_id]
            feed.end()

    async def pause(self, call: PauseImport) -> Arrived:
        """See `PauseImport`."""
        feed = self._of_file(call)
        return await feed.pause() if feed else Arrived()

    async def resume(self, call: ImportDisks, source: trio.abc.Stream) -> str:
        """See `Feed.resume`."""
        if (feed := self._of_file(call)) is None:
            raise TryAgain(_GONE)
        return await feed.resume(call, source)

    def _of_file(self, call: ImportDisks | PauseImport) -> Feed | None:
        feed = self._by_server.get(call.server_id)
        if feed is None or not feed.call.can_resume:
            return None
        return feed if (feed.call.fingerprint, feed.call.size_bytes) == (call.fingerprint, call.size_bytes) else None
