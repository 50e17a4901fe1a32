"""Following the listings of the other hosts.

Problem: a host must learn soon of a change or a failure elsewhere. But it must not blame others when it is overloaded.

Idea: each host keeps one call open at every other, which returns when that one's listing changes. Meanwhile it gets
heartbeats. So the same call keeps the catalog up to date, and shows which hosts are silent. The end of a silence is
counted in ticks of the event loop, and slow ticks add at most OVERLOAD_S_MAX.

Invariants:
- A silent peer has no listing.
- A listing never replaces a newer one of the same run, and one that names another host is never taken.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, Protocol, TypeVar
from weakref import WeakKeyDictionary

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError, Progress
from scheduler.libvirt.ring_disks.calls import ListCopies
from scheduler.libvirt.ring_disks.catalog import Listing
from scheduler.libvirt.ring_disks.link import Pipe
from scheduler.libvirt.wire import Call, first_error

A = TypeVar("A")

SILENCE_S: Final = 3.0
"""A host that waits for a change sends a heartbeat each second."""
_TICK_S: Final = 0.05
_TICK_COUNT: Final = 30
"""The end of a silence is counted in ticks of the event loop. So an overloaded host does not blame the others."""
OVERLOAD_S_MAX: Final = 4.0
"""What slow ticks may add. A host that is cut off must still pause its guests before they restart elsewhere."""
_WAIT_S: Final = 120.0
_AGAIN_S: Final = 0.2
"""Between two listings of a host, so that a burst of changes costs few."""
_RETRY_S: Final = 1.0
FIRST_ANSWER_S: Final = 0.5
"""How long guests wait for a peer that a new service has not heard yet."""

log = structlog.get_logger("scheduler.disks")


class Network(Protocol):
    """The other hosts' disk services, by their addresses."""

    async def call(self, name: str, address: str, call: Call[A], heartbeat: Progress) -> A:
        """Send a call to the host at an address, and return its answer. Raises HypervisorError."""
        ...

    async def connect(self, address: str, group: str = "") -> Pipe:
        """Return a pipe to the copies at an address. An empty one stands for this host. Raises OSError.

        `group` leads it to the process that has that set. Release 0.4 does not understand it.
        """
        ...


class Peer:
    """Another host's disk service, with its latest listing."""

    def __init__(self, host: str, name: str, address: str, network: Network, changed: Callable[[], None]) -> None:
        """Begin without a listing. `changed` is called whenever `listing` changes."""
        self.host = host
        self.name = name
        self.address = address
        self._network = network
        self._changed = changed
        self.listing: Listing | None = None
        """None while it does not answer."""
        self.is_silent = False
        """Whether the last attempt to reach it has failed."""
        self._pipes: WeakKeyDictionary[Pipe, int] = WeakKeyDictionary()
        """Each with the run of the service that it leads to."""
        self.scope = trio.CancelScope()
        self._waiting = trio.CancelScope()
        self._first_answer_by_s = trio.current_time() + FIRST_ANSWER_S

    async def connect(self, group: str = "") -> Pipe:
        """Connect to the peer's copies, as `Network.connect` does. Raises OSError."""
        pipe = await self._network.connect(self.address, group)
        if self.listing is not None:
            self._pipes[pipe] = self.listing.run
        return pipe

    def _close_dead_pipes(self, run: int) -> None:
        """Close the pipes that lead to another run of the peer's service than this one.

        A host that has lost power closes no connection, and a writer that needs its copy would wait for long.
        """
        dead = [pipe for pipe, made_in in self._pipes.items() if made_in != run]
        for pipe in dead:
            del self._pipes[pipe]
            pipe.close()

    async def call(self, call: Call[A], silence_s: float = SILENCE_S) -> A:
        """Send a call, and return its answer. Raises HypervisorError, and TooSlowError if the heartbeats stop."""
        heard_s = trio.current_time()
        tick_count = 0

        def heard(done: float) -> None:
            """Restart the count of the silence, after a heartbeat."""
            nonlocal heard_s, tick_count
            heard_s = trio.current_time()
            tick_count = 0
            silence.relative_deadline = silence_s + OVERLOAD_S_MAX

        async def watch() -> None:
            """End the call once the peer has been silent for `silence_s`, and for enough ticks of the event loop."""
            nonlocal tick_count
            while tick_count < _TICK_COUNT:
                tick_count += 1
                overdue_s = heard_s + silence_s - _TICK_COUNT * _TICK_S
                await trio.sleep_until(max(overdue_s, trio.current_time()) + _TICK_S)
            silence.cancel()

        with first_error():
            async with trio.open_nursery() as nursery:
                with trio.fail_after(silence_s + OVERLOAD_S_MAX) as silence:
                    nursery.start_soon(watch)
                    answer = await self._network.call(self.name, self.address, call, heard)
                nursery.cancel_scope.cancel()
        return answer

    async def refresh(self, wait_s: float = 0.0) -> None:
        """Update `listing`, waiting up to `wait_s` for a change. A failure makes the peer silent. Raises nothing."""
        before = self.listing
        try:
            call = ListCopies(before.run, before.generation, wait_s, knows_removals=True) if before else ListCopies()
            news = await self.call(call)
            found = before if news is None else news.completed(before)
        except (HypervisorError, trio.TooSlowError) as error:
            if self.listing is not None:
                log.warning("a disk service does not answer", host=self.name, reason=str(error) or "timed out")
            found = None
        self.note(found)

    def note(self, listing: Listing | None) -> None:
        """Take the peer's whole listing, or None if it has not answered."""
        if listing is None or listing.host != self.host:
            self._note_silence()
        else:
            self._note_listing(listing)

    async def refresh_in_a_hurry(self) -> None:
        """Update `listing`, but give up early on a peer that has none.

        A new service does not know which hosts are dead, and would need SILENCE_S to find out.
        """
        deadline_s = self._first_answer_by_s if self.listing is None else math.inf
        with trio.move_on_at(deadline_s):
            await self.refresh()

    def _note_silence(self) -> None:
        """Forget the listing of a peer that has not answered, and end the call that waits for its changes."""
        if self.listing is None and self.is_silent:
            return
        self.listing = None
        self.is_silent = True
        self._changed()
        self._waiting.cancel()  # its heartbeats may still arrive, and nothing would try again

    def _note_listing(self, listing: Listing) -> None:
        """Take a listing, unless one that is as new has arrived meanwhile."""
        known = self.listing
        is_same_run = known is not None and known.run == listing.run
        if known is not None and is_same_run and listing.generation <= known.generation:
            return
        self.listing = listing
        self.is_silent = False
        self._changed()
        if not is_same_run:
            self._close_dead_pipes(listing.run)

    async def follow(self) -> None:
        """Keep `listing` up to date, until `scope` is cancelled."""
        with self.scope:
            while True:
                with trio.CancelScope() as self._waiting:
                    await self.refresh(_WAIT_S)
                await trio.sleep(_RETRY_S if self.is_silent else _AGAIN_S)
