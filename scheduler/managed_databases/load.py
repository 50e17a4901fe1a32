"""Gives the guests' answers to the monitor, which keeps the history for graphs."""

from __future__ import annotations

from scheduler.drivers.metrics import DatabaseLoad
from scheduler.lifecycle.metrics.databases import DatabaseReports
from scheduler.managed_databases.guest_protocol import Phase, Status
from scheduler.records.applications.databases import DatabaseRecord


def report_load(reports: DatabaseReports, record: DatabaseRecord, status: Status, archive_lag_s: float | None) -> None:
    """Pass the figures of a guest's status to the monitor. While PostgreSQL is down, only the disk and archive count."""
    used_bytes = status.used_bytes if status.capacity_bytes else None
    if status.phase is Phase.RUNNING:
        load = DatabaseLoad(status.connection_count, None, status.data_bytes, used_bytes, archive_lag_s)
        reports.take(record, load, status.transaction_count)
    else:
        reports.take(record, DatabaseLoad(used_bytes=used_bytes, archive_lag_s=archive_lag_s), None)
