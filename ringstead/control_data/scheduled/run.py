"""One backup, from its entry in the ledger to the pruning of older ones. The simulator runs this too.

Invariants: a backup is good only after it was read back; only what the ledger has condemned is deleted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import trio

from proxy.store.model import StoreError
from ringstead.control_data.destinations import Destination, DestinationFailed, StoredBackup
from ringstead.control_data.scheduled.ledger import CONDEMNED, Entry, Failure, Ledger, Schedule, Superseded
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.errors import RingsteadError
from ringstead.processes.life import one_failure

HEARTBEAT_S: Final = 30.0
RUN_S_MAX: Final = 4 * 3600.0
_REASON_CHARS_MAX: Final = 300


@dataclass(frozen=True, slots=True)
class Sealed:
    """An encrypted backup in a temporary file."""

    path: Path
    size_bytes: int
    has_scheduler: bool
    needs_controller: bool = False
    silent_nodes: str = ""
    key_id: str = ""


@dataclass
class Run:
    """One attempt of one machine."""

    records: BackupRecords
    schedule: Schedule
    cluster_id: str
    node: str
    _name: str = ""

    async def back_up(
        self,
        connect: Callable[[], Awaitable[Destination]],
        seal: Callable[[], Awaitable[Sealed]],
        *,
        after: int | None = None,
    ) -> Entry:
        """Make a backup, and note a failure in the ledger. Raises RingsteadError and StoreError.

        With `after`, it is made only if that is still the number of the last one that was begun.
        """
        destination = None
        try:
            with one_failure(), trio.fail_after(RUN_S_MAX):
                destination = await connect()
                return await self._back_up(destination, seal, after)
        except Superseded:
            raise
        except (RingsteadError, StoreError, OSError, trio.TooSlowError) as error:
            failure = Failure(self.node, _reason(error))
            with suppress(StoreError, DestinationFailed):
                ledger = await self.records.change_ledger(lambda ledger: ledger.failed(failure, self._name))
                if destination is not None and self._name:  # a restore would take a damaged one for the newest
                    await self._delete_condemned(destination, ledger)
            raise RingsteadError(f"no backup was made: {failure.reason}") from error

    async def _back_up(
        self, destination: Destination, seal: Callable[[], Awaitable[Sealed]], after: int | None
    ) -> Entry:
        entry = await self._begin(destination, after)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_heartbeats)
            await self._prune(destination)  # makes room, if `keep` was lowered or a run has died
            sealed = await seal()
            await destination.put(entry.name, sealed.path)
            if not await destination.holds(entry.name, sealed.path):
                raise DestinationFailed(f"{self.schedule.target} returns other bytes than were written")
            nursery.cancel_scope.cancel()
        entry = replace(
            entry,
            size_bytes=sealed.size_bytes,
            has_scheduler=sealed.has_scheduler,
            needs_controller=sealed.needs_controller,
            silent_nodes=sealed.silent_nodes,
            key_id=sealed.key_id,
        )
        try:
            await self.records.change_ledger(lambda ledger: ledger.finished(entry))
        except Superseded:  # its successor may have looked for the file before it was there
            with suppress(DestinationFailed):
                await destination.delete(entry.name)
            raise
        with suppress(StoreError, DestinationFailed):  # the backup is made, and the next run prunes too
            await self._prune(destination)
        return entry

    async def _begin(self, destination: Destination, after: int | None) -> Entry:
        numbers = [one.number for one in await destination.backups() if one.cluster_id == self.cluster_id]
        last_number = (await self.records.ledger()).number
        if after not in (None, last_number):
            raise Superseded("another machine has made this backup")
        stored = StoredBackup(self.cluster_id, max([last_number, *numbers]) + 1, self.records.now_s())
        entry = Entry(stored.name, self.schedule.target, stored.time_s, self.node)
        await self.records.change_ledger(lambda ledger: ledger.begun(entry, stored.number))
        self._name = entry.name
        return entry

    async def _send_heartbeats(self) -> None:
        while True:
            await trio.sleep(HEARTBEAT_S)
            with suppress(StoreError):
                await self.records.change_ledger(lambda ledger: replace(ledger, heartbeats=ledger.heartbeats + 1))

    async def _prune(self, destination: Destination) -> None:
        found = {(one.name, one.size_bytes) for one in await destination.backups()}
        if await self.records.schedule() != self.schedule:  # the operator may want to keep more now
            return

        def prune(ledger: Ledger) -> Ledger:
            whole = {one.name for one in ledger.entries if (one.name, one.size_bytes) in found}
            return ledger.pruned(self.schedule, whole)

        await self._delete_condemned(destination, await self.records.change_ledger(prune))

    async def _delete_condemned(self, destination: Destination, ledger: Ledger) -> None:
        deleted, problem = set(), ""
        for entry in ledger.in_state(CONDEMNED, self.schedule.target):
            try:
                await destination.delete(entry.name)
            except DestinationFailed as error:
                problem = _reason(error) if self.schedule.keep else ""
                break
            deleted.add(entry.name)
        if deleted or problem != ledger.undeleted:
            await self.records.change_ledger(lambda ledger: ledger.without(deleted, problem))


def _reason(error: Exception) -> str:
    if isinstance(error, trio.TooSlowError):
        return f"it took more than {RUN_S_MAX / 3600:g} hours"
    return (str(error) or type(error).__name__)[:_REASON_CHARS_MAX]
