"""A database instance without parts, and its repository. The service creates none without libvirt hosts."""

import uuid

from scheduler.records.databases import DatabaseRecord, DatabaseState, RepositoryDescription, RepositoryRecord
from tests.support.resources import Sample


def instance_records(name: str, project: str) -> tuple[DatabaseRecord, RepositoryRecord]:
    """Their ids follow from the arguments."""
    own, image, network, *parts = (str(uuid.uuid5(uuid.NAMESPACE_OID, f"{project}/{name}/{n}")) for n in range(8))
    wanted = ("postgresql", "15", image, "small", 1 << 30, network, *parts, "")
    described = RepositoryDescription(instance_id=own, name=name, engine="postgresql", version="15", retention_days=7)
    return (
        DatabaseRecord(own, name, project, DatabaseState.ACTIVE, 0.0, *wanted),
        RepositoryRecord(own, name, project, f"database-{own}", described),
    )


SAMPLE = Sample(
    "database",
    None,
    parameter="instance",
    references="instance instance_id CreateDatabase.source",
    plain="engine version volume_type CreateDatabase.allowed UpdateDatabase.allowed LogicalDatabase.name encoding"
    " collation NewUser.name NewUser.databases UpdateDatabaseUser.user DeleteDatabaseUser.user new_user granted revoked"
    " DeleteLogicalDatabase.database",
    records=instance_records,
)
