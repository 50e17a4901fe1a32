"""What the pages of a database instance share: its state, its buttons and tabs, and how to connect to it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import quote

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.things import key_of
from ringstead.api.console.cluster.survey import as_sentence
from ringstead.api.console.frame.view import Badge, Block, Button, Code, Link, Notice, Page
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.databases import DatabaseDetails
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.requests.databases import ShowDatabase
from scheduler.transactions.display_names import displayed

ACTIONS: Final = tuple(f"/databases/{verb}" for verb in ("restart", "resize", "upgrade", "delete"))
CRUMBS: Final = (Link("Databases", "/databases"),)
PROBLEMS: Final = {
    "down": ("It is down", "down"),
    "stuck": ("A change does not finish", "stuck"),
    "archive": ("The archive lags", "archive lags"),
    "backup": ("Base backups fail or are late", "backups fail"),
    "disk": ("The disk is nearly full", "disk nearly full"),
    "test": ("The test restore failed", "test failed"),
}
"""The title and the badge of each kind."""
_UNCHANGEABLE: Final = (DatabaseState.BUILDING, DatabaseState.ERROR, DatabaseState.DELETING)
_TABS: Final = {
    "Overview": "show",
    "Backups": "backups",
    "Users and databases": "contents",
    "Settings": "settings",
    "Metrics": "metrics",
    "Log": "log",
}


async def named_instance(visit: Visit) -> DatabaseDetails:
    return await visit.ask(ShowDatabase(*things.shown(visit)))


def engine_text(engine: str, version: str) -> str:
    return f"{'PostgreSQL' if engine == 'postgresql' else engine} {version}"


def state_badge(instance: DatabaseDetails) -> Badge:
    """An instance that serves no clients must not look healthy."""
    state = instance.record.state
    if state is not DatabaseState.ACTIVE:
        return Badge(state.value, "bad" if state is DatabaseState.ERROR else "busy")
    if any(problem.kind == "down" for problem in instance.problems):
        return Badge("down", "bad")
    return Badge("active", "good") if instance.is_healthy else Badge("not ready", "warn")


def offers(instance: DatabaseDetails, path: str) -> bool:
    return path.endswith("/delete") or instance.record.state not in _UNCHANGEABLE


def instance_page(instance: DatabaseDetails, blocks: Sequence[Block]) -> Page:
    """One of the instance's tabs."""
    record, key = instance.record, key_of(instance.record)
    return Page(
        displayed(record),
        [*_notices(instance), *blocks],
        subtitle=(state_badge(instance), engine_text(record.engine, record.report.version or record.version)),
        buttons=[
            Button(path, {**key, "leave": "1" * path.endswith("delete")}) for path in ACTIONS if offers(instance, path)
        ],
        crumbs=CRUMBS,
        tabs=[Link(title, f"/databases/{tab}", key) for title, tab in _TABS.items()],
    )


def _notices(instance: DatabaseDetails) -> Iterator[Notice]:
    record = instance.record
    if not instance.is_settled:
        title = "A change is being applied" if record.state is DatabaseState.ACTIVE else f"It is {record.state.value}"
        yield Notice(title, "busy", [as_sentence(record.stage), as_sentence(record.fault)])
    elif record.fault:
        title = "It could not be created" if record.state is DatabaseState.ERROR else "The last change failed"
        yield Notice(title, "bad", [as_sentence(record.fault)])
    for problem in instance.problems:
        yield Notice(
            PROBLEMS[problem.kind][0], "bad" if problem.kind == "down" else "warn", [as_sentence(problem.text)]
        )
    if record.report.needs_restart and record.state is DatabaseState.ACTIVE:
        yield Notice("Some settings take effect after a restart", "warn")


def certificate_file(record: DatabaseRecord) -> str:
    """A name that needs no quotes in a header or a command."""
    return re.sub(r"[^\w.-]", "_", record.name, flags=re.ASCII) + "-ca.pem"


def connect_command(instance: DatabaseDetails, user: str = "USER", database: str = "DATABASE") -> Code:
    """It verifies the server with the file of `certificate_file`."""
    host = instance.host_name or instance.address or "ADDRESS"
    mode = "verify-full" if instance.host_name else "verify-ca"
    options = f"sslmode={mode}&sslrootcert={certificate_file(instance.record)}"
    place = f"{quote(user, safe='')}@{f'[{host}]' if ':' in host else host}/{quote(database, safe='')}"
    return Code(shlex.join(["psql", f"postgresql://{place}?{options}"]), copy=True)
