"""Machines whose last task has failed, as a part of the cloud's health.

A machine in maintenance is left out: that is how an operator says that the failure is known.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection, select

from scheduler.lifecycle.health.cloud import bounded
from scheduler.lifecycle.health.report import CloudHealth, Concern
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.records.tables import TABLES

_REMEDY: Final = "see `ringstead machine log {}`, and try again"


def machine_concerns(connection: Connection) -> list[Concern]:
    """Return a concern for each failed machine that is not in maintenance.

    Health is asked for every few seconds, so this reads no inventory and no log.
    """
    column = TABLES[MachineRecord].c
    query = select(column.id, column.name, column.fault, column.in_maintenance).where(column.fault != "")
    return [
        Concern("machine-failed", key, f"machine {name}: {fault}", _REMEDY.format(shlex.quote(name)))
        for key, name, fault, in_maintenance in connection.execute(query.order_by(column.name))
        if not in_maintenance
    ]


def with_machines(health: CloudHealth, found: list[Concern]) -> CloudHealth:
    concerns, unknown = bounded(found)
    return replace(health, concerns=(*health.concerns, *concerns), unknown=(*health.unknown, *unknown))
