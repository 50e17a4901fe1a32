"""A database configuration without settings. The service creates none without a database image."""

import uuid

from scheduler.records.applications.databases import DatabaseConfigurationRecord
from tests.support.resources import Sample


def _records(name: str, project: str) -> tuple[DatabaseConfigurationRecord]:
    own = str(uuid.uuid5(uuid.NAMESPACE_OID, f"configuration/{project}/{name}"))
    return (DatabaseConfigurationRecord(own, name, project, "postgresql", "15", 0.0, 0.0),)


SAMPLE = Sample("database-configuration", None, parameter="configuration", references="configuration", records=_records)
