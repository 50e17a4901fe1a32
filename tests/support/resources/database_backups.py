"""A named backup of a deleted database instance."""

from scheduler.records.applications.databases import DatabaseBackupRecord, DatabaseBackupState
from tests.support.resources import Sample
from tests.support.resources.database_instances import instance_records


def _records(name: str, project: str) -> tuple[object, ...]:
    instance, repository = instance_records(f"before-{name}", project)
    state = DatabaseBackupState.COMPLETED
    return DatabaseBackupRecord(
        instance.volume_id, name, project, instance.id, state, 0.0, "postgresql", "15"
    ), repository


SAMPLE = Sample(
    "database-backup", None, parameter="database_backup", references="parent CreateDatabase.backup", records=_records
)
