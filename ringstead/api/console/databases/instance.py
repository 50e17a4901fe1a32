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
    """Return the instance that the visit's query names."""
    return await visit.ask(ShowDatabase(*things.shown(visit)))


def engine_text(engine: str, version: str) -> str:
    """Name an engine and its version for people, such as `PostgreSQL 15`."""
    title = "PostgreSQL" if engine == "postgresql" else engine
    return f"{title} {version}"


def state_badge(instance: DatabaseDetails) -> Badge:
    """Return the badge of an instance's state. An active one that serves no clients is `down` or `not ready`."""
    state = instance.record.state
    if state is not DatabaseState.ACTIVE:
        return Badge(state.value, "bad" if state is DatabaseState.ERROR else "busy")
    if any(problem.kind == "down" for problem in instance.problems):
        return Badge("down", "bad")
    return Badge("active", "good") if instance.is_healthy else Badge("not ready", "warn")


def offers(instance: DatabaseDetails, path: str) -> bool:
    """Tell whether an instance offers the action at this path.

    One that is being built or deleted, or whose build has failed, offers only its deletion.
    """
    return path.endswith("/delete") or instance.record.state not in _UNCHANGEABLE


def instance_page(instance: DatabaseDetails, blocks: Sequence[Block]) -> Page:
    """Return one tab of an instance: these blocks, below the title, buttons and notices that all tabs share."""
    record = instance.record
    key = key_of(record)
    buttons = []
    for path in ACTIONS:
        if offers(instance, path):
            leave = "1" if path.endswith("delete") else ""
            buttons.append(Button(path, {**key, "leave": leave}))
    return Page(
        displayed(record),
        [*_notices(instance), *blocks],
        subtitle=(state_badge(instance), engine_text(record.engine, record.report.version or record.version)),
        buttons=buttons,
        crumbs=CRUMBS,
        tabs=[Link(title, f"/databases/{tab}", key) for title, tab in _TABS.items()],
    )


def _notices(instance: DatabaseDetails) -> Iterator[Notice]:
    """Yield the notices of an instance: a running or failed change, its problems, and a restart that is due."""
    record = instance.record
    if not instance.is_settled:
        title = "A change is being applied" if record.state is DatabaseState.ACTIVE else f"It is {record.state.value}"
        yield Notice(title, "busy", [as_sentence(record.stage), as_sentence(record.fault)])
    elif record.fault:
        title = "It could not be created" if record.state is DatabaseState.ERROR else "The last change failed"
        yield Notice(title, "bad", [as_sentence(record.fault)])
    for problem in instance.problems:
        title, _ = PROBLEMS[problem.kind]
        yield Notice(title, "bad" if problem.kind == "down" else "warn", [as_sentence(problem.text)])
    if record.report.needs_restart and record.state is DatabaseState.ACTIVE:
        yield Notice("Some settings take effect after a restart", "warn")


def certificate_file(record: DatabaseRecord) -> str:
    """Return the file name for an instance's CA certificate. It needs no quotes in a header or a command."""
    return re.sub(r"[^\w.-]", "_", record.name, flags=re.ASCII) + "-ca.pem"


def connect_command(instance: DatabaseDetails, user: str = "USER", database: str = "DATABASE") -> Code:
    """Return a psql command that connects to the instance, and verifies it with the file of `certificate_file`."""
    host = instance.host_name or instance.address or "ADDRESS"
    mode = "verify-full" if instance.host_name else "verify-ca"
    options = f"sslmode={mode}&sslrootcert={certificate_file(instance.record)}"
    url_host = f"[{host}]" if ":" in host else host
    place = f"{quote(user, safe='')}@{url_host}/{quote(database, safe='')}"
    return Code(shlex.join(["psql", f"postgresql://{place}?{options}"]), copy=True)
