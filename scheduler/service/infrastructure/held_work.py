"""The stacks and alarms that are held because controllers kept dying in them, as a part of the cloud's health.

Held tasks and database instances are reported with the other problems of their kinds.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Connection, Row, Table, select

from scheduler.leases.attempts import CAUSE, HELD
from scheduler.lifecycle.health.report import Concern
from scheduler.records.applications.alarms import AlarmRecord
from scheduler.records.applications.stacks import StackRecord
from scheduler.records.store import TABLES
from scheduler.stacks.engine.operations import way_on


def held_concerns(connection: Connection) -> list[Concern]:
    """One for each held stack and alarm."""
    stacks = _held(connection, TABLES[StackRecord], "action")
    alarms = _held(connection, TABLES[AlarmRecord])
    return [
        *(_concern("stack", stack, way_on(stack.action)) for stack in stacks),
        *(_concern("alarm", alarm, "enable the alarm, or delete it") for alarm in alarms),
    ]


def _held(connection: Connection, table: Table, *more_columns: str) -> Sequence[Row[Any]]:
    """Return the id, name and project of each held stack or alarm. Stored records say so only by how their reason begins."""
    columns = [table.c[name] for name in ("id", "name", "project", *more_columns)]
    return connection.execute(select(*columns).where(table.c.reason.startswith(HELD)).order_by(table.c.id)).all()


def _concern(noun: str, row: Row[Any], advice: str) -> Concern:
    text = f"{noun} {row.name} of project {row.project} is held, because {CAUSE}"
    return Concern("work-held", row.id, text, f"the controllers' logs may say why; then {advice}")
