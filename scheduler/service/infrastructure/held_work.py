"""The stacks and alarms that are held because controllers kept dying in them, as a part of the cloud's health.

Held tasks and database instances are reported with the other problems of their kinds.
"""

from __future__ import annotations

from sqlalchemy import Connection, select

from scheduler.leases.attempts import CAUSE, HELD
from scheduler.lifecycle.health.report import Concern
from scheduler.records.alarms import AlarmRecord
from scheduler.records.stacks import StackRecord
from scheduler.records.store import TABLES


def held_concerns(connection: Connection) -> list[Concern]:
    """One for each held stack and alarm."""
    concerns = []
    for noun, kind, way_on in (("stack", StackRecord, "update"), ("alarm", AlarmRecord, "enable")):
        column = TABLES[kind].c
        query = select(column.id, column.name, column.project).where(column.reason.startswith(HELD))
        for key, name, project in connection.execute(query.order_by(column.id)):
            text = f"{noun} {name} of project {project} is held, because {CAUSE}"
            remedy = f"the controllers' logs may say why; then {way_on} the {noun}, or delete it"
            concerns.append(Concern("work-held", key, text, remedy))
    return concerns
