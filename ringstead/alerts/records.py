"""The settings and the ledger of alerts as stored records, and the form in which they and a node's copy are kept.

They are in two containers, because a backup holds the settings only.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any, Final

import trio

from proxy.store.model import Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ring.durable import seal, unseal
from ringstead.alerts.ledger import Ledger
from ringstead.alerts.sender import Known
from ringstead.alerts.settings import LATER_FIELDS, AlertSettings

SETTINGS: Final = ObjectName(RESERVED_ACCOUNT, b"\x00alerts", b"settings")
LEDGER: Final = ObjectName(RESERVED_ACCOUNT, b"\x00alert-ledger", b"ledger")
TIMEOUT_S: Final = 10.0
_MAGIC, _VERSION = b"RSALERTS", 1


def plain(value: AlertSettings | Ledger | Known) -> dict[str, Any]:
    """Return what the class's `of` takes, without the empty fields that release 0.4 does not know."""

    def known_fields(fields: list[tuple[str, Any]]) -> dict[str, Any]:
        return {name: content for name, content in fields if content or name not in LATER_FIELDS}

    return asdict(value, dict_factory=known_fields)


def pack(value: AlertSettings | Ledger | Known) -> bytes:
    """Pack a value with a version and a checksum."""
    return seal(_MAGIC, _VERSION, 0, {"json": json.dumps(plain(value)).encode()})


def unpack(data: bytes) -> Any:
    """What the class's `of` takes. Raises SealError."""
    return json.loads(unseal(data, _MAGIC, _VERSION).sections["json"])


@contextmanager
def in_time() -> Iterator[None]:
    """Limit a block to TIMEOUT_S, and raise Unavailable after that: a hanging disk must not hold up its own alert."""
    with trio.move_on_after(TIMEOUT_S) as scope:
        yield
    if scope.cancelled_caught:
        raise Unavailable("the devices did not answer in time; retry")


class AlertRecords:
    """The alert records of one cluster (a `ringstead.alerts.sender.Records`). Every method raises StoreError."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    async def settings(self) -> AlertSettings:
        with in_time():
            return _settings_of((await self._store.records.read(SETTINGS)).data)

    async def change_settings(self, change: Callable[[AlertSettings], AlertSettings]) -> AlertSettings:
        """Store the change by compare-and-swap."""
        record = await self._store.records.change(SETTINGS, lambda data: pack(change(_settings_of(data))))
        return _settings_of(record.data)

    async def ledger(self) -> Ledger:
        with in_time():
            return self._ledger_of((await self._store.records.read(LEDGER)).data)

    async def change_ledger(self, change: Callable[[Ledger], Ledger]) -> Ledger:
        with in_time():
            record = await self._store.records.change(LEDGER, lambda data: pack(change(self._ledger_of(data))))
        return self._ledger_of(record.data)

    def _ledger_of(self, data: bytes | None) -> Ledger:
        return Ledger.of(unpack(data)) if data else Ledger.new(self._store.now_us() / 1e6)


def _settings_of(data: bytes | None) -> AlertSettings:
    return AlertSettings.of(unpack(data)) if data else AlertSettings()
