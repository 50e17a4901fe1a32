"""The size of the controller's database, and the projects that are near their quota of it, as a part of the health."""

from __future__ import annotations

import heapq
import shlex
from typing import Final

from sqlalchemy import Connection

from scheduler.lifecycle.health.report import Concern
from scheduler.records.quotas import project_bytes
from scheduler.sql import space
from scheduler.transactions import quotas

SQLITE_BYTES_MAX: Final = 1 << 30
"""Beyond it everything still works, but a takeover can take minutes. Release 0.4 can't copy such a database."""
WARNING_BYTES: Final = SQLITE_BYTES_MAX // 2
PROJECTS_NAMED_MAX: Final = 3


def records_concerns(connection: Connection) -> list[Concern]:
    """Return concerns about a large database, and about projects near their quota of it.

    Health is asked for every few seconds, so this reads only the projects' sums.
    """
    concerns = []
    if connection.dialect.name == "sqlite" and (found := space.measure(connection)).size_bytes >= WARNING_BYTES:
        concerns.append(_of_size(found, project_bytes.by_project(connection)))
    for project, (used, limit) in quotas.near_record_bytes_max(connection).items():
        text = f"project {project} has {_mib(used)} of records in the controller's database, and may have {_mib(limit)}"
        remedy = f"have it delete something, or run `ringstead quota --project {shlex.quote(project)} --records SIZE`"
        concerns.append(Concern("project-records", project, text, remedy, is_advice=True))
    return concerns


def _of_size(found: space.Space, projects: dict[str, int]) -> Concern:
    text = f"the controller's database has {_mib(found.size_bytes)}, and SQLite is meant for {_mib(SQLITE_BYTES_MAX)}"
    if largest := heapq.nlargest(PROJECTS_NAMED_MAX, sorted(projects), key=projects.__getitem__):
        text += "; the largest projects are " + ", ".join(f"{name} ({_mib(projects[name])})" for name in largest)
    remedy = "have them delete something and lower their `ringstead quota --records`, or move to PostgreSQL"
    if found.awaits_rewrite:
        remedy = f"restart the controller, which then gives {_mib(found.free_bytes)} back"
    return Concern("records-large", "", text, remedy)


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):,.0f} MiB"
