"""What the backups of each source take in the object store.

Problem: backups share their data, so their records' sizes don't add up. And a list or a quota can't wait for a listing of
the store.

Idea: each source has one figure. Tasks change it in the transaction that records their work, and a listing of the store
replaces it now and then (`counting`). Nobody knows a backup's size before it is made, so the quota only keeps backups from
starting.

Invariants: no deletion depends on a figure. The quota never refuses a deletion, a restore or a recovery.
"""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.errors import QuotaExceeded
from scheduler.records import store
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas.quota_table import BACKUP_BYTES
from scheduler.records.volume.backups import BackupUsageRecord
from scheduler.transactions import quotas


def add_stored(connection: Connection, source_id: str, project: str, added_bytes: int) -> None:
    """Add to a source's figure. Bytes that were freed are negative."""
    usage = _locked(connection, source_id, project)
    stored_bytes = max(0, usage.stored_bytes + added_bytes)
    store.change(connection, BackupUsageRecord, source_id, project=project, stored_bytes=stored_bytes)


def set_stored(connection: Connection, source_id: str, project: str, stored_bytes: int) -> None:
    """Replace a source's figure by the sum of all its objects."""
    _locked(connection, source_id, project)
    store.change(connection, BackupUsageRecord, source_id, project=project, stored_bytes=stored_bytes)


def count_again(connection: Connection, source_id: str) -> None:
    """Have a source's objects counted soon. Call it when they have changed by an unknown amount."""
    store.change(connection, BackupUsageRecord, source_id, counted_s=0.0)


def quota_problem(connection: Connection, project: str) -> str:
    """Return the words for `backup status` if the project's backups have used up their quota, and otherwise nothing."""
    try:
        check_quota(connection, project)
    except QuotaExceeded as error:
        return str(error)
    return ""


def quota_problems(connection: Connection) -> dict[str, str]:
    """Return the `quota_problem` of each project that has one."""
    limited = (each.id for each in store.all_of(connection, NetworkQuotaRecord) if BACKUP_BYTES.name in each.limits)
    return {project: problem for project in limited if (problem := quota_problem(connection, project))}


def check_quota(connection: Connection, project: str) -> None:
    """Raise QuotaExceeded if the project's backups have used up their quota."""
    limit = quotas.limits_of(connection, project).get(BACKUP_BYTES.name)
    if limit is not None and (used := quotas.count(connection, project, BACKUP_BYTES.name)) >= limit:
        message = (
            f"the backups of project {project} take {_size_text(used)}, and its quota is {_size_text(limit)};"
            " delete some, or have it raised with `ringstead quota --backups`"
        )
        raise QuotaExceeded(message, project=project, resource=BACKUP_BYTES.name, limit=limit, used=used, asked=1)


def _size_text(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 30):,.1f} GiB" if size_bytes >= 1 << 30 else f"{size_bytes / (1 << 20):,.1f} MiB"


def _locked(connection: Connection, source_id: str, project: str) -> BackupUsageRecord:
    """Return the source's record, which is added if it is missing. Nobody else changes it in this transaction."""
    store.lock_name(connection, f"backup-usage-{source_id}")
    usage = store.find(connection, BackupUsageRecord, source_id)
    if usage is None:
        usage = BackupUsageRecord(source_id, project)
        store.add(connection, usage)
    return usage
