"""The service's part in workers: it measures each set's load, starts and ends loans, and routes what belongs to them.

Invariant: a set has at most one worker, counting those that an earlier service has left behind.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.handlers import Handlers
from scheduler.libvirt.ring_disks.nbd import ClientState
from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.serving import Serving, Work
from scheduler.libvirt.ring_disks.settings import WorkerSettings
from scheduler.libvirt.ring_disks.workers import calls, handover, process
from scheduler.libvirt.ring_disks.workers.loan import Loan, Outcome, view_of
from scheduler.libvirt.ring_disks.workers.policy import Limits, Load, Setbacks, plan
from scheduler.libvirt.wire import Call

_ROUND_S: Final = 1.0

log = structlog.get_logger("scheduler.disks")


class Lender:
    """The loans of one disk service. Without `settings` it lends nothing. The constructor blocks."""

    def __init__(self, serving: Serving, own_folder: Path, settings: WorkerSettings | None) -> None:
        self._serving = serving
        self._node = serving.node
        self._folder = own_folder / process.FOLDER
        self._settings = settings
        self._loans: dict[str, Loan] = {}
        self._numbers: dict[str, int] = {}
        """By set: the number of its worker."""
        self._loads: dict[str, Load] = {}
        """Of the sets that are lent, or have worked of late."""
        self._setbacks: dict[str, Setbacks] = {}
        self._returned: trio.Nursery | None = None
        """Runs the clients that workers have passed back."""
        self.handlers: Handlers = {
            calls.ShowSet: self._show_set,
            calls.TakeTurn: self._take_turn,
            calls.ListProcesses: self._list_processes,
        }
        if settings is not None:
            self._node.process_count = 1 + settings.count_max
        for group in process.left_behind(self._folder):
            self._node.lent_copies.add(group)
            self._node.nursery.start_soon(self._take_when_free, group)

    async def _take_when_free(self, group: str) -> None:
        """Load a set's copy once the worker that an earlier service has left behind has gone."""
        await self._node.machine.blocking(partial(process.clear_up, self._folder, group, waits=True))
        await handover.take(self._node, group)

    # --------------------------------------------------------------------------------------------------------- routing

    async def route(self, connection: socket.socket, group: str) -> None:
        """Give a writer's new connection to the process that has its set."""
        try:
            await self._node.borrower_of(group)
        except BaseException:
            connection.close()
            raise
        if group in self._node.borrowers:
            with connection:
                await self._loans[group].process.hatch.send(connection, None)
        else:
            await self._serving.sockets.accept_for_copy(connection, group)

    async def pass_client(self, connection: socket.socket, state: ClientState) -> None:
        """Give an NBD client to the worker that has its set."""
        loan = self._loans[state.opening.group]
        loan.openings.add(state.opening)
        await loan.process.hatch.send(connection, state)

    def _resume(self, connection: socket.socket, state: ClientState) -> None:
        """Serve a client that a worker has passed back, unless the service is ending."""
        if self._returned is None:
            connection.close()
        else:
            self._returned.start_soon(self._serving.clients.resume, connection, state)

    def openings(self) -> list[Opening]:
        """Return what the workers' clients may have open."""
        return [opening for loan in self._loans.values() for opening in loan.openings]

    async def tell_workers(self, call: Call[None]) -> None:
        """Send a call to all workers that have a set. Failures are ignored: a silent worker is killed with its clients."""

        async def tell(loan: Loan) -> None:
            with suppress(HypervisorError, trio.TooSlowError):
                await loan.peer.call(call)

        async with trio.open_nursery() as nursery:
            for loan in self._loans.values():
                if loan.has_set:
                    nursery.start_soon(tell, loan)

    async def _show_set(self, node: Node, call: calls.ShowSet) -> calls.View:
        await node.refresh_peers(silent_too=call.silent_too, hurries=call.hurries)
        return view_of(node, call.group)

    async def _take_turn(self, node: Node, call: calls.TakeTurn) -> None:
        await node.pace.wait_for_turn(call.size_bytes)

    async def _list_processes(self, node: Node, call: calls.ListProcesses) -> tuple[calls.ProcessWork, ...]:
        own = calls.ProcessWork(os.getpid(), "", node.guest_requests, self._serving.work())
        return own, *(loan.work for loan in self._loans.values() if loan.has_set)

    # -------------------------------------------------------------------------------------------------------- deciding

    async def run(self) -> None:
        """In rounds, measure the loads and carry out the plan. Runs until cancelled, and so do the clients that return."""
        if self._settings is None:
            return
        async with trio.open_nursery() as self._returned:
            try:
                await self._run_rounds(self._settings)
            finally:
                self._returned = None

    async def _run_rounds(self, settings: WorkerSettings) -> None:
        limits = Limits(settings.busy_per_s, settings.quiet_s, settings.count_max)
        before: dict[str, Work] = {}
        before_s = trio.current_time()
        while True:
            await trio.sleep(_ROUND_S)
            work = self._work()
            now_s = trio.current_time()
            self._measure(before, work, now_s - before_s, limits)
            before = work
            before_s = now_s

            self._node.pace.has_guests_elsewhere = any(loan.has_busy_guest for loan in self._loans.values())
            movable = [group for group in self._loads if self._is_movable(group)]
            planned = plan(self._loads, self._loans.keys(), movable, limits)
            for group in planned.take_back:
                self._loans[group].want_back()
            for group in planned.lend:
                self._start(group, settings)

    def _work(self) -> dict[str, Work]:
        """Return by set what the process that has it has done."""
        work = self._serving.work()
        for group, loan in self._loans.items():
            if loan.has_set:
                work[group] = loan.work.sets.get(group, Work())
        return work

    def _measure(self, before: dict[str, Work], now: dict[str, Work], elapsed_s: float, limits: Limits) -> None:
        """Update the loads with the work between two rounds. Idle sets have none, so that they cost nothing."""
        changed = {group for group, work in now.items() if work != before.get(group)}
        loads = {}
        for group in changed | self._loads.keys():
            old = before.get(group, Work())
            new = now.get(group, Work())
            done = max(_growth(old.as_writer, new.as_writer), _growth(old.as_copy, new.as_copy))
            load = self._loads.get(group, Load()).after(done, elapsed_s, limits)
            if group in self._loans and not self._loans[group].has_set:
                load = replace(load, quiet_s=0.0)  # the handover holds its requests
            if group in self._loans or not load.quiet_s:
                loads[group] = load
        self._loads = loads

    def _is_movable(self, group: str) -> bool:
        """Tell by the catalog whether a handover may succeed. The set's writer has the last word."""
        node = self._node
        found = node.catalog.groups.get(group)
        is_whole = found is not None and all(map(found.is_current, found.record.stores))
        if group in self._loans:
            return self._loans[group].has_set and (is_whole or found is None or not found.writer)
        if group in node.lent_copies or trio.current_time() < self._setbacks.get(group, Setbacks()).until_s:
            return False
        has_format_5 = node.config.checksums and found is not None and found.record.checksums
        return has_format_5 and is_whole and found is not None and node.catalog.full.isdisjoint(found.record.stores)

    def _start(self, group: str, settings: WorkerSettings) -> None:
        """Start a worker, and the task that lends it the set."""
        number = next(each for each in count(1) if each not in self._numbers.values())
        try:
            worker = process.WorkerProcess(self._folder, settings, self._node, group, number)
        except OSError as error:
            log.warning("a disk's worker cannot start", group=group, reason=str(error))
            self._note(group, Outcome.FAILED, 0.0)
            return
        self._loans[group] = Loan(self._serving, group, worker)
        self._numbers[group] = number
        self._node.nursery.start_soon(self._run_loan, self._loans[group], settings)

    async def _run_loan(self, loan: Loan, settings: WorkerSettings) -> None:
        """Run a loan to its end, and clear up after it."""
        began_s = trio.current_time()
        outcome = await loan.run(settings.has_same_code, self._resume)
        self._note(loan.group, outcome, trio.current_time() - began_s)
        await self._node.machine.blocking(partial(process.clear_up, self._folder, loan.group, waits=False))
        del self._loans[loan.group]
        del self._numbers[loan.group]

    def _note(self, group: str, outcome: Outcome, lived_s: float) -> None:
        """Remember how a loan has ended, so that a set does not get one bad worker after another."""
        now_s = trio.current_time()
        setbacks = self._setbacks.pop(group, Setbacks())
        if outcome is Outcome.DIED:
            self._setbacks[group] = setbacks.after_death(now_s, lived_s)
        elif outcome is Outcome.FAILED:
            self._setbacks[group] = setbacks.after_failure(now_s)

    async def end(self, for_peers_s: float) -> None:
        """End all workers in order and at once, after `run` has been cancelled."""
        async with trio.open_nursery() as nursery:
            for loan in self._loans.values():
                nursery.start_soon(loan.end, for_peers_s)


def _growth(before: int, now: int) -> int:
    """Return how much a count has grown. One that has fallen has begun again."""
    return now - before if now >= before else now
