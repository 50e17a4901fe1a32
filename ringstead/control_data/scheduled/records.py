"""The schedule and the ledger as stored records. They are in two containers, because a backup holds the schedule only."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any, Final

from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ring.durable import seal, unseal
from ringstead.control_data.scheduled.ledger import Ledger, Schedule

SCHEDULE: Final = ObjectName(RESERVED_ACCOUNT, b"\x00control-backups", b"schedule")
LEDGER: Final = ObjectName(RESERVED_ACCOUNT, b"\x00control-backup-ledger", b"ledger")
_MAGIC: Final = b"RSCTLBAK"
_VERSION: Final = 1


class BackupRecords:
    """The records of one cluster. Every method raises StoreError."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store

    def now_s(self) -> int:
        """The cluster's time."""
        return self.store.now_us() // 1_000_000

    async def schedule(self) -> Schedule | None:
        data = (await self.store.records.read(SCHEDULE)).data
        return Schedule(**_unpack(data)) if data else None

    async def set_schedule(self, schedule: Schedule) -> None:
        """Store the schedule. It runs only after `resume`."""
        await self.store.records.change(SCHEDULE, lambda _: _pack(schedule))

    async def resume(self) -> None:
        """Let the schedule run, and forget its failures."""
        now_s = self.now_s()
        await self.change_ledger(lambda ledger: replace(ledger, active_since_s=now_s, failures=(), undeleted=""))

    async def request_backup(self) -> bool:
        """Have the daemons make the next backup now. False if no schedule runs."""
        if not (await self.ledger()).active_since_s:
            return False
        await self.change_ledger(Ledger.with_request)
        return True

    async def remove_schedule(self) -> None:
        """End the schedule. The ledger keeps its backups, so a later schedule prunes them."""
        await self.change_ledger(lambda ledger: replace(ledger.abandoned(), active_since_s=0))
        await self.store.records.change(SCHEDULE, lambda _: None)

    async def ledger(self) -> Ledger:
        return _ledger_of((await self.store.records.read(LEDGER)).data)

    async def change_ledger(self, change: Callable[[Ledger], Ledger]) -> Ledger:
        """Store the change by compare-and-swap. Raises what it raises."""
        record = await self.store.records.change(LEDGER, lambda data: _pack(change(_ledger_of(data))))
        return _ledger_of(record.data)


def _pack(value: Schedule | Ledger) -> bytes:
    return seal(_MAGIC, _VERSION, 0, {"json": json.dumps(asdict(value)).encode()})


def _unpack(data: bytes) -> Any:
    return json.loads(unseal(data, _MAGIC, _VERSION).sections["json"])


def _ledger_of(data: bytes | None) -> Ledger:
    return Ledger.of(_unpack(data)) if data else Ledger()
