"""The audit log, newest first."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import Final

import orjson
from starlette.responses import Response, StreamingResponse

from proxy.audit.log import KEPT_DAYS, AuditEntry
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.tables import PAGE_ROWS
from ringstead.api.console.frame.view import Badge, Button, Code, Page, Table, Time, Tone
from ringstead.api.console.frame.visit import Visit

routes = Routes()

EXPORT_ROWS: Final = 2000
_MARKER_CHARS_MAX: Final = 64
_TONES: Final[Mapping[str, Tone]] = {"done": "good", "failed": "warn", "interrupted": "warn", "denied": "bad"}


@routes.page("/audit", "Audit log", ADMIN, menu=Menu("Administration", "clipboard-document-list", 60))
async def audit_log(visit: Visit) -> Page:
    words = visit.text("q", "")
    entries, marker = await visit.backend.audit.search(words, visit.text("marker", "")[:_MARKER_CHARS_MAX], PAGE_ROWS)
    table = Table(
        entries,
        {
            "Time": lambda one: Time(one.time_s),
            "User": lambda one: one.user,
            "Project": lambda one: one.project,
            "From": lambda one: one.client,
            "Action": lambda one: (Code(f"{one.action} {one.target}".strip()), one.message),
            "Outcome": lambda one: Badge(one.outcome, _TONES[one.outcome]),
        },
        key=lambda one: {"time": str(one.time_s)},
        marker=marker,
    )
    subtitle = f"Changes made through the console, the command line and the APIs in the last {KEPT_DAYS} days."
    return Page("Audit log", [table], subtitle=subtitle, buttons=[Button("/audit/export", {"q": words})])


@routes.page("/audit/export", "Export", ADMIN)
async def export(visit: Visit) -> Response:
    words, log = visit.text("q", ""), visit.backend.audit

    async def lines(entries: list[AuditEntry], marker: str) -> AsyncIterator[bytes]:
        while True:
            yield b"".join(orjson.dumps(entry) + b"\n" for entry in entries)
            if not marker:
                return
            entries, marker = await log.search(words, marker, EXPORT_ROWS)

    headers = {"Content-Disposition": 'attachment; filename="audit.jsonl"'}
    return StreamingResponse(lines(*await log.search(words, "", EXPORT_ROWS)), 200, headers, "application/jsonl")
