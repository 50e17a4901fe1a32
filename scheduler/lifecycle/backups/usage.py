"""What the backups of each source take in the object store.

Problem: backups share their data, so their records' sizes don't add up. And a list or a quota can't wait for a listing of
the store.

Idea: each source has one figure. Tasks change it in the transaction that records their work, and a listing of the store
replaces it now and then.

Invariant: no deletion depends on a figure.
"""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.volume.backups import BackupUsageRecord


def add_stored(connection: Connection, source_id: str, project: str, added_bytes: int) -> None:
    """Add to a source's figure. Bytes that were freed are negative."""
    usage = _locked(connection, source_id, project)
    stored_bytes = max(0, usage.stored_bytes + added_bytes)
    store.change(connection, BackupUsageRecord, source_id, project=project, stored_bytes=stored_bytes)


def set_stored(connection: Connection, source_id: str, project: str, stored_bytes: int) -> None:
    """Replace a source's figure by the sum of all its objects."""
    _locked(connection, source_id, project)
    store.change(connection, BackupUsageRecord, source_id, project=project, stored_bytes=stored_bytes)


def _locked(connection: Connection, source_id: str, project: str) -> BackupUsageRecord:
    """Return the source's record, which is added if it is missing. Nobody else changes it in this transaction."""
    store.lock_name(connection, f"backup-usage-{source_id}")
    usage = store.find(connection, BackupUsageRecord, source_id)
    if usage is None:
        usage = BackupUsageRecord(source_id, project)
        store.add(connection, usage)
    return usage
