"""A writer's links in one epoch, and the rule by which it gives up a copy that does not answer.

Problem: one silent copy must not stall a guest for long. But a slow copy that the majority needs must get through.

Idea: a copy gets LAG_S_MAX while the others are a majority. Otherwise it gets a longer timeout, which doubles each time
that it runs out, up to a limit. A copy that has failed is left out for a while, unless an election needs it.

Invariants:
- Time decides only who is dropped, never what is safe.
- Silence is counted in ticks, so a writer that was frozen blames nobody.
- A copy that refuses because it obeys another writer is not left out for that.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

import trio

from ringstead_common.waiting import backoff_s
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
"""After so long the timeout starts low again, or the outages of months would add up to a pause of minutes."""
SLOW: Final = "it is much slower than the other copies"
_BACKOFF_S: Final = 1.0, 60.0
"""How long a copy that has failed is left out. It doubles while failures follow each other."""


@dataclass
class _Failure:
    """A copy's last failure, how many it has had in a row, and until when it is left out."""

    reason: str
    count: int
    until_s: float


class Failures:
    """What a writer remembers of its copies from one epoch to the next."""

    def __init__(self) -> None:
        self._by_store: dict[str, _Failure] = {}
        self._timeout_s = _TIMEOUT_S[0]
        self._timed_out_s = 0.0
        self.slow: set[str] = set()
        """The stores that stay learners until they are fast again, or are needed."""
        self._late: set[str] = set()
        """The stores that have kept the guest waiting, or were too late for an election, and have not promised since."""

    @property
    def timeout_s(self) -> float:
        """How long to wait for a copy that is needed."""
        has_timed_out_lately = trio.current_time() < self._timed_out_s + _FORGET_S
        return self._timeout_s if has_timed_out_lately else _TIMEOUT_S[0]

    def note_timeout(self, timeout_s: float) -> None:
        """Double the timeout, after a needed copy was silent for `timeout_s`."""
        self._timeout_s = min(2 * timeout_s, _TIMEOUT_S[1])
        self._timed_out_s = trio.current_time()

    def note(self, store: str, reason: str) -> None:
        """Note that a copy has failed, and leave it out for a while. That time doubles while failures follow each other."""
        now_s = trio.current_time()
        last = self._by_store.get(store)
        count = 1
        if last is not None and now_s < last.until_s + _BACKOFF_S[1]:
            count += last.count
        self._by_store[store] = _Failure(reason, count, now_s + backoff_s(count, *_BACKOFF_S))

    def note_lag(self, store: str) -> None:
        """Remember that a copy has kept the guest waiting."""
        self._late.add(store)

    def note_promise(self, store: str, *, is_late: bool) -> None:
        """Note whether a copy's promise was late. One that is late, and was late before, counts as slow.

        It gets no flush that could show that.
        """
        if not is_late:
            self._late.discard(store)
        elif store in self._late:
            self.slow.add(store)
        else:
            self._late.add(store)

    def end_backoff(self, stores: Iterable[str]) -> None:
        """Stop leaving these copies out, because an election cannot do without them."""
        for store in filter(self.is_backing_off, stores):
            self._by_store[store].until_s = trio.current_time()

    def is_backing_off(self, store: str) -> bool:
        """Tell whether a copy has failed of late. It is then used only if no majority is left without it."""
        return store in self._by_store and trio.current_time() < self._by_store[store].until_s


class Links:
    """The links of one election and its epoch. They end with the nursery."""

    def __init__(
        self,
        nursery: trio.Nursery,
        hello: Callable[[str], Hello],
        connect: Connect,
        failures: Failures,
        on_replies: Callable[[Link], None],
    ) -> None:
        self._nursery = nursery
        self._hello = hello
        self._connect = connect
        self.failures = failures
        self._on_replies = on_replies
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
        """The `batch_count` of each link that was waiting at the last tick."""
        self._silent: Counter[Link] = Counter()
        """For how many ticks each link has waited without a reply."""
        self._lagging: Counter[Link] = Counter()
        """In how many of those the other copies would have been enough."""

    @property
    def alive(self) -> list[Link]:
        """The links of `all` that have not failed."""
        return [link for link in self.all if not link.failure]

    async def greet(self, store: str) -> tuple[Link, Status] | None:
        """Connect to a store, and return the new link and its copy's status. None if the store does not answer."""
        link = None
        has_answered = False
        try:
            with trio.move_on_after(CONNECT_S_MAX):
                pipe = await self._connect(store)
                link = Link(store, pipe, self._pass_on_replies)
                self._nursery.start_soon(link.run)
                body = await link.ask(HELLO, body=pack(self._hello(store))).get()
                status: Status = unpack(body, Status)
                has_answered = True
                return link, status
        except (OSError, LinkFailed):
            pass
        finally:
            if link is not None and not has_answered:
                link.fail("it does not answer")
        return None

    def _pass_on_replies(self, link: Link) -> None:
        """Tell the writer, and those who wait for `changed`, that a link has got replies or has failed."""
        self._on_replies(link)
        self.changed.notify()

    def close(self) -> None:
        """End all links, and remember those that had failed by themselves."""
        for link in self.all:
            self.drop(link)

    def drop(self, link: Link) -> None:
        """End one link and take it out of `all`. If it had failed by itself, its copy is left out for a while."""
        if link.failure and not link.is_refused:
            self.failures.note(link.store, link.failure)
        self.all = [each for each in self.all if each is not link]
        link.fail("the epoch has ended")

    def tick(self) -> None:
        """Fail the links that have been silent for too long. Call it every TICK_S while any link waits.

        A copy gets LAG_S_MAX while the others are a majority, and the longer `Failures.timeout_s` otherwise.
        """
        waiting = [link for link in self.alive if link.waiting]
        quiet = [link for link in waiting if self._batches.get(link) == link.batch_count]
        others = [link.store for link in self.voting if not link.failure and link not in quiet]
        are_enough = self.record is not None and has_quorum([*others, *self.spare], self.record)
        lag_ticks = 1 if are_enough else 0
        self._batches = {link: link.batch_count for link in waiting}
        self._silent = Counter({link: self._silent[link] + 1 for link in quiet})
        self._lagging = Counter({link: self._lagging[link] + lag_ticks for link in quiet})
        timeout_s = self.failures.timeout_s
        for link in quiet:
            silent_s = self._silent[link] * TICK_S
            lagging_s = (self._lagging[link] + 1) * TICK_S
            if silent_s >= timeout_s:
                self.failures.note_timeout(timeout_s)
                link.fail(f"it has not answered for {timeout_s:.0f} s")
            elif lagging_s >= LAG_S_MAX and link.store not in self.needed:
                self.failures.note_lag(link.store)
                link.fail(f"it has not answered for {LAG_S_MAX:.0f} s")
