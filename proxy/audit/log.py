"""The audit log: who changed what, from where, and with what outcome.

Entries are rows of an internal container, in the order of time, so all machines write one replicated log.

A store that takes no writes must not keep an operator from repairing it. So an entry of the HTTP service goes to the
process's log first, and waits in memory until the store takes it. Entries of commands and proxies wait in files
(`ringstead.processes.audit_spool`).

Invariant: a row has exactly the fields of `AuditEntry`. Earlier releases can't read a row with more.
"""

from __future__ import annotations

import math
import secrets
from collections import deque
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

import orjson
import structlog
import trio

from proxy.store.listings.row_table import RowTable
from proxy.store.model import ListQuery, StoreError
from proxy.store.names import CONTAINER, RESERVED_ACCOUNT, container_key
from proxy.store.store import ObjectStore

log = structlog.get_logger("ringstead.audit")

AUDIT_LOG: Final = b"\x00audit"
KEPT_DAYS: Final = 400
WAITING_MAX: Final = 10_000
TEXT_CHARS_MAX: Final = 1500
SEARCH_ROWS_MAX: Final = 10_000
"""Looked at for one page."""
_WRITE_S_MAX: Final = 3.0
_TRIM_ROWS: Final = 2
"""Old entries removed for each new one."""
_TRIM_PAUSE_S: Final = 60.0
"""After a search for old entries that found none. A search costs as much as the write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditEntry:
    """One attempt at a change. `status` is that of HTTP."""

    time_s: float
    user: str
    project: str
    client: str
    action: str
    target: str
    status: int
    message: str = ""

    @classmethod
    def of(cls, document: object) -> AuditEntry:
        """An entry from its JSON, without any fields that a later release adds. Raises ValueError."""
        kinds: dict[str, Any] = {field.name: str for field in fields(cls)}
        kinds |= {"time_s": (int, float), "status": int}
        if not isinstance(document, dict) or not all(isinstance(document.get(name), kinds[name]) for name in kinds):
            raise ValueError("this is not an entry of the audit log")
        return cls(**{name: document[name] for name in kinds})

    def shortened(self) -> AuditEntry:
        """The entry with texts of limited length, in valid UTF-8."""
        texts: dict[str, Any] = {name: _short(value) for name, value in asdict(self).items() if isinstance(value, str)}
        return replace(self, **texts)

    @property
    def outcome(self) -> str:
        """`done`, `denied`, `interrupted` or `failed`."""
        if self.status == 499:
            return "interrupted"
        return "done" if self.status < 400 else "denied" if self.status in (401, 403, 429) else "failed"

    def matches(self, words: str) -> bool:
        """Whether it has all of these words, in whatever case."""
        parts = (self.user, self.project, self.client, self.action, self.target, self.outcome, self.message)
        text = " ".join(parts).casefold()
        return all(word in text for word in words.casefold().split())


class AuditLog:
    def __init__(self, store: ObjectStore) -> None:
        self._catalogs = store.catalogs
        self._now_us = store.now_us
        self._reached_us = store.reached_us
        self._table = RowTable(store.containers, AUDIT_LOG)
        self._waiting: deque[tuple[bytes, bytes]] = deque(maxlen=WAITING_MAX)
        self._none_old_at_s = -math.inf

    async def record(self, entry: AuditEntry) -> None:
        """Add an entry, also if the caller is being cancelled. Never raises."""
        payload = orjson.dumps(entry.shortened())
        log.info("audit", **orjson.loads(payload))
        self._waiting.append((_name(entry.time_s) + secrets.token_hex(4).encode(), payload))
        with trio.move_on_after(_WRITE_S_MAX, shield=True), suppress(StoreError):
            await self._flush()
            await self._trim(entry.time_s)

    async def store(self, entry: AuditEntry, entry_id: str) -> None:
        """Add an entry that has waited elsewhere. Raises StoreError.

        Repeating this adds no second one, unless the entry is too old to be kept and so gets the cluster's time.
        """
        if entry.time_s < (now_s := self._now_us() / 1e6) - KEPT_DAYS * 86_400:
            message = f"{entry.message} The machine's clock said {entry.time_s:.0f} seconds since 1970."
            entry = replace(entry, time_s=now_s, message=message.strip())
        entry = entry.shortened()
        await self._table.put(_name(entry.time_s) + entry_id.encode(), orjson.dumps(entry))
        log.info("audit", **asdict(entry))
        with suppress(StoreError):
            await self._trim(now_s)

    async def search(self, words: str, marker: str, count: int) -> tuple[list[AuditEntry], str]:
        """Entries before `marker`, newest first, and the marker to go on with, if any. Raises StoreError."""
        with trio.move_on_after(_WRITE_S_MAX), suppress(StoreError):
            await self._flush()
        query = ListQuery(marker=marker.encode(), limit=SEARCH_ROWS_MAX if words else count + 1, reverse=True)
        rows = await self._catalogs.list_rows(CONTAINER, container_key(RESERVED_ACCOUNT, AUDIT_LOG), query)
        found: list[AuditEntry] = []
        for row in rows:
            entry = AuditEntry.of(orjson.loads(row.payload))
            if entry.matches(words):
                if len(found) == count:
                    return found, marker
                found.append(entry)
            marker = row.name.decode()
        return found, marker if len(rows) == query.limit else ""

    async def _trim(self, now_s: float) -> None:
        if abs(now_s - self._none_old_at_s) < _TRIM_PAUSE_S:
            return
        first_kept = _name(min(now_s, self._reached_us() / 1e6) - KEPT_DAYS * 86_400)
        old = [row for row in await self._table.page(_TRIM_ROWS) if row.name < first_kept]
        for row in old:
            await self._table.remove(row)
        if not old:
            self._none_old_at_s = now_s

    async def _flush(self) -> None:
        while self._waiting:
            row = self._waiting.pop()
            try:
                await self._table.put(*row)
            except BaseException:
                self._waiting.append(row)
                raise


def _name(time_s: float) -> bytes:
    return b"%018d" % (time_s * 1_000_000)


def _short(text: str) -> str:
    return text[:TEXT_CHARS_MAX].encode(errors="replace").decode()
