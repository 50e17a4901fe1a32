"""A writer's links in one epoch, and the rule by which it gives up a copy that does not answer.

Time decides only who is dropped, never what is safe. Silence is counted in ticks, so a writer that was frozen blames nobody.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

import trio

from scheduler.libvirt.ring_disks.link import Link, LinkFailed, Pipe, Signal
from scheduler.libvirt.ring_disks.messages import HELLO, Hello
from scheduler.libvirt.ring_disks.quorum import has_quorum
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.wire import pack, unpack

Connect: TypeAlias = Callable[[str], Awaitable[Pipe]]
"""To the host of a store. Raises OSError."""

TICK_S: Final = 0.25
LAG_S_MAX: Final = 3.0
"""How long a copy may keep the guest waiting while the others are enough."""
CONNECT_S_MAX: Final = 5.0
_TIMEOUT_S: Final = 10.0, 160.0
"""The timeout for a copy that is needed. Each time that it runs out it doubles, so a slow disk gets through in the end."""
_FORGET_S: Final = 600.0
"""After so long the patience starts again, or the outages of months would add up to a pause of minutes."""
SLOW: Final = "it is much slower than the other copies"
_BACKOFF_S: Final = 1.0, 60.0
"""How long a copy that has failed is left out. It doubles while failures follow each other."""


@dataclass
class _Failure:
    reason: str
    backoff_s: float
    until_s: float


class Failures:
    """What a writer remembers of its copies from one epoch to the next."""

    def __init__(self) -> None:
        self._by_store: dict[str, _Failure] = {}
        self._timeout_s, self._timed_out_s = _TIMEOUT_S[0], 0.0
        self.slow: set[str] = set()
        """The stores that stay learners until they are fast again, or are needed."""
        self._late: set[str] = set()
        """The stores that have kept the guest waiting, or were too late for an election, and have not promised since."""

    @property
    def timeout_s(self) -> float:
        """How long to wait for a copy that is needed."""
        return self._timeout_s if trio.current_time() < self._timed_out_s + _FORGET_S else _TIMEOUT_S[0]

    def note_timeout(self, timeout_s: float) -> None:
        """A needed copy was silent for that long."""
        self._timeout_s, self._timed_out_s = min(2 * timeout_s, _TIMEOUT_S[1]), trio.current_time()

    def note(self, store: str, reason: str) -> None:
        """Leave that copy out for a while."""
        now_s, last = trio.current_time(), self._by_store.get(store)
        is_repeated = last is not None and now_s < last.until_s + _BACKOFF_S[1]
        backoff_s = min(2 * last.backoff_s, _BACKOFF_S[1]) if last is not None and is_repeated else _BACKOFF_S[0]
        self._by_store[store] = _Failure(reason, backoff_s, now_s + backoff_s)

    def note_lag(self, store: str) -> None:
        """Remember that a copy has kept the guest waiting."""
        self._late.add(store)

    def note_promise(self, store: str, *, is_late: bool) -> None:
        """Count a copy as slow if it is late for an election, and was late before. It gets no flush that could show that."""
        if not is_late:
            self._late.discard(store)
        elif store in self._late:
            self.slow.add(store)
        else:
            self._late.add(store)

    def end_backoff(self, stores: Iterable[str]) -> None:
        """End the rest of these copies, because an election cannot do without them."""
        for store in filter(self.is_backing_off, stores):
            self._by_store[store].until_s = trio.current_time()

    def is_backing_off(self, store: str) -> bool:
        """Whether it is to be used only if no majority is left without it."""
        return store in self._by_store and trio.current_time() < self._by_store[store].until_s


class Links:
    """They end with the nursery."""

    def __init__(
        self,
        nursery: trio.Nursery,
        hello: Callable[[str], Hello],
        connect: Connect,
        failures: Failures,
        on_replies: Callable[[Link], None],
    ) -> None:
        self._nursery, self._hello, self._connect = nursery, hello, connect
        self.failures, self._on_replies = failures, on_replies
        self.changed = Signal()
        self.all: list[Link] = []
        """Those that take part in the epoch."""
        self.voting: list[Link] = []
        """Those among which a majority must be left."""
        self.record: Record | None = None
        self.needed: set[str] = set()
        """During an election: stores that take part although they have failed of late."""
        self.spare: list[str] = []
        """During an election: current copies that were left out for that reason. The next one can use them."""
        self._batches: dict[Link, int] = {}
        self._silent: Counter[Link] = Counter()
        self._lagging: Counter[Link] = Counter()

    @property
    def alive(self) -> list[Link]:
        """The links of `all` that have not failed."""
        return [link for link in self.all if not link.failure]

    async def greet(self, store: str) -> tuple[Link, Status] | None:
        """A new link and its copy's status. None if the store does not answer."""
        link = None
        try:
            with trio.move_on_after(CONNECT_S_MAX):
                link = Link(store, await self._connect(store), self._pass_on_replies)
                self._nursery.start_soon(link.run)
                status: Status = unpack(await link.ask(HELLO, body=pack(self._hello(store))).get(), Status)
                found, link = (link, status), None
                return found
        except (OSError, LinkFailed):
            pass
        finally:
            if link is not None:
                link.fail("it does not answer")
        return None

    def _pass_on_replies(self, link: Link) -> None:
        self._on_replies(link)
        self.changed.notify()

    def close(self) -> None:
        """End all links, and remember those that had failed by themselves."""
        for link in self.all:
            self.drop(link)

    def drop(self, link: Link) -> None:
        """End one link, in the same way."""
        if link.failure and not link.is_refused:
            self.failures.note(link.store, link.failure)
        self.all = [each for each in self.all if each is not link]
        link.fail("the epoch has ended")

    def tick(self) -> None:
        """Every `TICK_S` while any link waits: fail those that have been silent for too long."""
        quiet = [link for link in self.alive if link.waiting and self._batches.get(link) == link.batch_count]
        others = [link.store for link in self.voting if not link.failure and link not in quiet]
        are_enough = self.record is not None and has_quorum([*others, *self.spare], self.record)
        self._batches = {link: link.batch_count for link in self.alive if link.waiting}
        self._silent = Counter({link: self._silent[link] + 1 for link in quiet})
        self._lagging = Counter({link: self._lagging[link] + are_enough for link in quiet})
        timeout_s = self.failures.timeout_s
        for link in quiet:
            if self._silent[link] * TICK_S >= timeout_s:
                self.failures.note_timeout(timeout_s)
                link.fail(f"it has not answered for {timeout_s:.0f} s")
            elif (self._lagging[link] + 1) * TICK_S >= LAG_S_MAX and link.store not in self.needed:
                self.failures.note_lag(link.store)
                link.fail(f"it has not answered for {LAG_S_MAX:.0f} s")
