"""The life of one loan, in the service: a worker starts, gets a set, and gives it back or dies.

Problem: other hosts see one listing of this host, and delete copies by what it says.

Idea: the service follows its worker as it follows a peer, and lists the worker's copies in its own stores.

Invariants:
- The service loads the set's copy only after the worker has said that it has given it up, or has gone.
- While the worker's state is not known, its copy is listed with a problem. So it neither votes nor looks missing.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from enum import Enum, auto
from typing import Final, TypeAlias, TypeVar

import structlog
import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import HypervisorError, Refused, TryAgain, Unreachable
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.catalog import Listing
from scheduler.libvirt.ring_disks.nbd import ClientState
from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.peers import Peer
from scheduler.libvirt.ring_disks.record import Status
from scheduler.libvirt.ring_disks.serving import STOP_S_MAX, Serving
from scheduler.libvirt.ring_disks.workers import calls, handover
from scheduler.libvirt.ring_disks.workers.process import WorkerProcess
from scheduler.libvirt.wire import Call, first_error

A = TypeVar("A")
Resume: TypeAlias = Callable[[socket.socket, ClientState], None]

_ATTEMPTS: Final = 12
"""The hosts of a busy set all want to move it at about the same time, and must take turns."""
_SLOW_ATTEMPTS: Final = 2
"""Each of these may have held the guest."""
_STAY_S: Final = 10.0
"""After the set could not be taken back."""
_AGAIN_S: Final = 0.1, 1.0
_START_S_MAX: Final = 120.0
_POLL_S: Final = 0.5
_VIEW_EVERY_S: Final = 0.1
_SILENCES_MAX: Final = 3
"""A worker is killed after so many unanswered calls in a row. A machine that was frozen as a whole has only one."""
_UNKNOWN: Final = "the process that has it does not answer"

log = structlog.get_logger("scheduler.disks")


class Outcome(Enum):
    """How a loan has ended."""

    FAILED = auto()
    """The worker never got the set."""
    DIED = auto()
    RETURNED = auto()


def view_of(node: Node, group: str) -> calls.View:
    """Return what a worker needs to know of the ring."""
    assert node.configuration is not None
    copies = node.catalog.copies.get(group, ())

    def cut_down(listing: Listing) -> Listing:
        own = tuple(copy for copy in copies if copy.store in listing.stores)
        return replace(listing, copies=own, writers=tuple(each for each in listing.writers if each.group == group))

    listings = tuple(cut_down(peer.listing) for peer in node.peers.values() if peer.listing)
    silent = tuple(host for host, peer in node.peers.items() if peer.is_silent)
    return calls.View(node.catalog_generation, node.configuration, listings, silent)


def _content(view: calls.View) -> calls.View:
    """Return a view without its generations, which change with every other set too."""
    return replace(view, generation=0, listings=tuple(replace(each, generation=0) for each in view.listings))


class Loan:
    """One set and its worker. It is a `Borrower`."""

    def __init__(self, serving: Serving, group: str, process: WorkerProcess) -> None:
        self._serving = serving
        self._node = serving.node
        self.group = group
        self.process = process
        self.peer = Peer(
            self._node.host, f"{serving.name}'s worker", process.address, serving.sockets, self._on_listing
        )
        self.work = calls.ProcessWork(process.pid, group, 0, {})
        """As of the last poll."""
        self.has_busy_guest = False
        self.openings: set[Opening] = set()
        """What the clients that it was given have open."""
        self._outcome = Outcome.FAILED
        self._is_ending = False
        self._is_wanted_back = False
        self._is_recalled = False
        """Whether it must return even if that disconnects its clients."""

    @property
    def has_set(self) -> bool:
        """Whether the worker has the set now."""
        return self._node.borrowers.get(self.group) is self

    def want_back(self) -> None:
        """Try to take the set back in order. It stays lent if that fails."""
        self._is_wanted_back = True
        self._node.changed.notify()

    async def recall(self) -> None:
        """Take the set back, if need be by ending the worker."""
        self._is_recalled = True
        self.want_back()
        await self._node.changed.until(lambda: not self.has_set)

    async def end(self, for_peers_s: float) -> None:
        """End the worker together with the service. The set is not taken back."""
        self._is_ending = True
        try:
            await self._end_worker(for_peers_s)
        finally:
            self.process.hatch.close()

    async def _end_worker(self, for_peers_s: float) -> None:
        """Have the worker end in order, and wait for that. One that takes too long is killed."""
        if self.has_set:
            self._outcome = Outcome.RETURNED
            with trio.move_on_after(for_peers_s + 3 * STOP_S_MAX):
                with suppress(HypervisorError):  # it may end before it answers
                    await self._call(calls.End(for_peers_s))
                await self.process.wait()
        self.process.kill()

    async def _call(self, call: Call[A]) -> A:
        """Return the worker's answer. Raises HypervisorError."""
        try:
            return await self.peer.call(call)
        except trio.TooSlowError:
            raise Unreachable("it does not answer") from None

    async def run(self, has_same_code: Callable[[], bool], resume: Resume) -> Outcome:
        """Lend the set, and return when it is back and the worker has gone. `resume` gets the clients that return."""
        try:
            with first_error():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._receive_clients, resume, nursery.cancel_scope)
                    await self._lend(has_same_code)
                    await self._look_after_worker()
                    self.process.hatch.finish()
                    nursery.cancel_scope.relative_deadline = 2 * STOP_S_MAX
        except HypervisorError as error:
            log.warning("a disk's worker is given up", group=self.group, reason=str(error))
        except Exception:  # one disk must not end the others
            log.exception("a loan has failed", group=self.group)
        finally:
            if not self._is_ending:
                self.process.kill()
                self.process.hatch.close()
        if self._is_ending:
            await trio.sleep_forever()
        await self._reclaim()
        return self._outcome

    async def _receive_clients(self, resume: Resume, loan: trio.CancelScope) -> None:
        """Serve the clients that the worker passes back. End the loan when the worker has gone."""
        async with aclosing(self.process.hatch.arrivals()) as arrivals:
            async for connection, state in arrivals:
                assert state is not None
                resume(connection, state)
        loan.cancel()

    async def _persist(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Repeat a handover while it raises TryAgain. The last attempt's error is passed on."""
        slow_count = 0
        for attempts_left in reversed(range(_ATTEMPTS)):
            try:
                await attempt()
                return
            except TryAgain as error:
                slow_count += error.code == handover.TOO_SLOW
                if not attempts_left or slow_count == _SLOW_ATTEMPTS:
                    raise
            await trio.sleep(self._node.machine.random.uniform(*_AGAIN_S))

    # --------------------------------------------------------------------------------------------------------- lending

    async def _lend(self, has_same_code: Callable[[], bool]) -> None:
        """Wait for the worker to be ready, and give it the set. Raises HypervisorError."""
        node = self._node
        async for _ in polls(_START_S_MAX, _POLL_S):
            with suppress(Unreachable):
                await self._call(calls.Follow(view_of(node, self.group)))
                break
        else:
            raise Unreachable("it does not start")
        if not await node.machine.blocking(has_same_code):
            raise Refused("the program was replaced since the disk service has started")
        await self._persist(self._move_out)
        log.info("a busy disk has got a worker", group=self.group, pid=self.process.pid)

    async def _move_out(self) -> None:
        """Try once to move the set to the worker. Raises TryAgain if it stays, and HypervisorError."""
        node = self._node
        await handover.sync_copies(node, self.group)
        handover.require_no_steps(self._serving, self.group)
        found = node.catalog.groups.get(self.group)
        if found is None or not found.writer:  # it is moving itself, and would elect without this copy
            raise TryAgain("it has no writer")
        async with handover.other_writer_paused(node, self.group):
            with handover.moving(self._serving, self.group):
                try:
                    await handover.give_up(self._serving, self.group)
                    self._outcome = Outcome.DIED
                    listing = await self._call(calls.Adopt(view_of(node, self.group)))
                    node.borrowers[self.group] = self
                    self.peer.note(listing)
                finally:
                    if not self.has_set:  # the clients must go on here
                        node.lent.discard(self.group)

    def _on_listing(self) -> None:
        """List the worker's copies in the service's stores."""
        if self.has_set:
            self._list_copies(self.peer.listing)

    def _list_copies(self, listing: Listing | None) -> None:
        """Give each store what that listing of the worker says of its copy. None stands for a silent worker."""
        for sr, store in self._node.stores.items():
            if listing is None or sr not in listing.stores:
                store.note_elsewhere(self.group, Status(sr, self.group, problem=_UNKNOWN))
            else:
                store.note_elsewhere(self.group, next((each for each in listing.copies if each.store == sr), None))
        self._node.listing_changed()

    # ---------------------------------------------------------------------------------------------------------- meanwhile

    async def _look_after_worker(self) -> None:
        """Exchange news with the worker, until the set is back. Raises HypervisorError if the worker must be killed."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.peer.follow)
            nursery.start_soon(self._send_views)
            nursery.start_soon(self._poll)
            while self.has_set:
                await self._node.changed.until(lambda: self._is_wanted_back)
                try:
                    await self._persist(self._move_back)
                except TryAgain as error:
                    if self._is_recalled:
                        await self._end_worker(0.0)
                        raise Refused(f"its disk is needed at once, but {error}") from error
                    with trio.move_on_after(_STAY_S):
                        await self._node.changed.until(lambda: self._is_recalled)
                    self._is_wanted_back = self._is_recalled
            nursery.cancel_scope.cancel()

    async def _send_views(self) -> None:
        """Send the worker a view whenever the ring has changed for its set. Runs until cancelled."""
        node = self._node
        sent = None
        while True:
            view = view_of(node, self.group)
            if _content(view) != sent:
                sent = None
                with suppress(HypervisorError):
                    await self._call(calls.Follow(view))
                    sent = _content(view)
            await trio.sleep(_VIEW_EVERY_S)
            if sent is not None:
                await node.changed.until(lambda: node.catalog_generation != view.generation)  # noqa: B023

    async def _poll(self) -> None:
        """Keep `work` up to date. Raises Unreachable if the worker stays silent."""
        silence_count = 0
        while silence_count < _SILENCES_MAX:
            await trio.sleep(_POLL_S)
            try:
                work = await self._call(calls.ShowWork())
            except HypervisorError:
                silence_count += 1
            else:
                silence_count = 0
                self.has_busy_guest = work.guest_requests != self.work.guest_requests
                self.work = work
        raise Unreachable("it does not answer")

    # ------------------------------------------------------------------------------------------------------- taking back

    async def _move_back(self) -> None:
        """Try once to take the set back in order. Raises TryAgain if it stays, and HypervisorError."""
        node = self._node
        await self._call(calls.SyncCopies())
        if not self._is_recalled:
            handover.require_free_stores(node)
        async with handover.other_writer_paused(node, self.group):
            with handover.moving(self._serving, self.group):
                self.peer.note(await self._call(calls.GiveBack()))
                self._outcome = Outcome.RETURNED
                del node.borrowers[self.group]
                await handover.take(node, self.group)
        log.info("a disk has left its worker", group=self.group)

    async def _reclaim(self) -> None:
        """Go on with the set after the worker was killed: at once with its writer, and with its copy when that is free."""
        node = self._node
        if self.group in node.lent_copies:
            node.borrowers.pop(self.group, None)
            node.lent.discard(self.group)
            self._list_copies(None)
            with handover.moving(self._serving, self.group), trio.move_on_after(handover.HOLD_S_MAX):
                await self.process.wait()
                await handover.take(node, self.group)
        exit_code = await self.process.wait()
        await handover.take(node, self.group)
        if self._outcome is Outcome.DIED:
            log.warning("a disk's worker has died", group=self.group, exit_code=exit_code)
