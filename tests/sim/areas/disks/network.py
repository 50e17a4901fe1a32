"""Connections in memory. As with TCP, messages keep their order, and a cut holds them back instead of losing them.

What was sent before a close or a crash may still arrive, however late. A host that loses power closes nothing: the other end
finds out when it sends after the reboot, or by its keepalive.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from typing import Any

from scheduler.libvirt.ring_disks.link import Signal, Take
from scheduler.libvirt.ring_disks.spans import Buffer
from tests.sim.areas.disks.storage import failure
from tests.sim.timeline import GRID_S
from tests.sim.world import World

KEEPALIVE_S = 45.0
OUTSIDE = ""
"""Stands for the host of a controller, which no fault cuts off."""


class Wires:
    """All connections, and the state of the network. Hosts are named."""

    def __init__(self, world: World) -> None:
        self.timeline, self.random = world.timeline, world.stream("network")
        self.cuts: list[tuple[str, str]] = []
        """Nothing passes from the first host to the second."""
        self.stopped: list[str] = []
        """Hosts that are frozen or have no power."""
        self.slow_s: dict[str, float] = {}
        self.ends: dict[End, None] = {}
        self.held: list[End] = []
        self.changed = Signal()

    def passes(self, source: str, target: str) -> bool:
        """Whether a message gets through now."""
        return source not in self.stopped and target not in self.stopped and (source, target) not in self.cuts

    def delay_s(self, source: str, target: str) -> float:
        """Of one message."""
        if source == target:
            return GRID_S * (self.random.random() < 0.5)
        slow_s = self.slow_s.get(source, 0.0) + self.slow_s.get(target, 0.0)
        return GRID_S + self.random.random() * slow_s + GRID_S * (self.random.random() < 0.3)

    def resume(self) -> None:
        """Call this when a cut or a stop has ended."""
        held, self.held = self.held, []
        for end in held:
            self.timeline.at(self.timeline.now_s + self.random.random() * 0.2, end.deliver)
        self.changed.notify()

    def pair(self, first: str, second: str) -> tuple[End, End]:
        """A new connection between two hosts."""
        ours, theirs = End(self, first), End(self, second)
        ours.other, theirs.other = theirs, ours
        return ours, theirs


class End:
    """One end of a connection. It carries bytes as a `Pipe` does, or any values but None."""

    unsent_bytes = 0

    def __init__(self, wires: Wires, host: str) -> None:
        self._wires, self.host = wires, host
        self.other: End
        self.inbox: list[Any] = []
        self.is_closed = self.has_ended = self._is_lost = False
        self._arrived = Signal()
        self.on_arrival: Callable[[], None] = self._arrived.notify
        self._outbox: deque[tuple[float, Any]] = deque()
        """When each message is due. None ends the connection."""
        wires.ends[self] = None

    def require_open(self) -> None:
        if self.is_closed or self.other.is_closed:
            raise failure(errno.ECONNRESET)

    def send(self, message: Any) -> None:
        if not self.is_closed:
            self._post(message)

    def _post(self, message: Any) -> None:
        wires, outbox = self._wires, self._outbox
        is_in_burst = outbox and wires.random.random() < 0.7
        due_s = outbox[-1][0] if is_in_burst else wires.timeline.now_s + wires.delay_s(self.host, self.other.host)
        if not outbox:
            wires.timeline.at(due_s, self.deliver)
        outbox.append((due_s, message))

    def deliver(self) -> None:
        """Pass on what is due."""
        wires, outbox, other = self._wires, self._outbox, self.other
        if not wires.passes(self.host, other.host):
            wires.held.append(self)
            return
        while outbox and outbox[0][0] <= wires.timeline.now_s:
            if (message := outbox.popleft()[1]) is None:
                other.has_ended = True
            else:
                other.inbox.append(message)
        if outbox:
            wires.timeline.at(outbox[0][0], self.deliver)
        if other._is_lost:
            self.reset()
        elif not other.is_closed:
            other.on_arrival()

    def close(self) -> None:
        if not self.is_closed:
            self._stop_sending()
            self._post(None)

    def lose(self) -> None:
        """Its host has lost power."""
        self._stop_sending()
        self._is_lost = True
        self._wires.timeline.at(self._wires.timeline.now_s + KEEPALIVE_S, self.other.reset)

    def _stop_sending(self) -> None:
        self.is_closed = True
        del self._wires.ends[self]
        for _ in range(self._wires.random.randint(0, len(self._outbox))):
            self._outbox.pop()
        self._arrived.notify()

    def finish(self) -> None:
        """Close it behind all that was sent."""
        if not self.is_closed:
            self._post(None)
            self.is_closed = True
            del self._wires.ends[self]

    def reset(self) -> None:
        """The connection breaks at this end."""
        self.other._outbox.clear()
        self.has_ended = True
        if not self.is_closed:
            self.on_arrival()

    async def next(self) -> Any:
        """One message. Raises OSError at the end."""
        await self._wait()
        return self.inbox.pop(0)

    async def _wait(self) -> None:
        await self._arrived.until(lambda: self.inbox or self.has_ended or self.is_closed)
        if self.is_closed or not self.inbox:
            raise failure(errno.ECONNRESET)

    async def receive(self, start: Buffer, size_bytes: int) -> bytes:
        data = bytes(start)
        while len(data) < size_bytes:
            await self._wait()
            data, self.inbox = b"".join([data, *self.inbox]), []
        return data

    async def feed(self, take: Take, start: Buffer = b"") -> memoryview:
        buffer = memoryview(start)
        while True:
            used_bytes, needed_bytes = take(buffer)
            if not needed_bytes:
                return buffer[used_bytes:]
            buffer = memoryview(await self.receive(buffer[used_bytes:], needed_bytes))

    async def receive_exactly(self, size_bytes: int) -> bytes:
        data = await self.receive(b"", size_bytes)
        if data[size_bytes:]:
            self.inbox.insert(0, data[size_bytes:])
        return data[:size_bytes]

    async def sent(self) -> None:
        pass
