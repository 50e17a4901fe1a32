"""A database instance without parts, and its repository. The service creates none without libvirt hosts."""

import uuid

import pytest

from scheduler.answers.databases import Datastore
from scheduler.records.applications.databases import (
    DatabaseRecord,
    DatabaseState,
    RepositoryDescription,
    RepositoryRecord,
)
from scheduler.service.database import checks, creation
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


def allow_databases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a request for an instance get as far as its references, in a cloud with neither libvirt hosts nor their image."""
    monkeypatch.setattr(checks, "repositories_of", lambda _: None)
    monkeypatch.setattr(checks, "MEMORY_MIB_MIN", 0)
    monkeypatch.setattr(creation, "store_endpoint", lambda *_: True)
    monkeypatch.setattr(creation, "find_datastore", lambda *_: Datastore("postgresql", "15", "15.18", "", "", ()))


SAMPLE = Sample(
    "database",
    None,
    parameter="instance",
    references="instance instance_id CreateDatabase.source ListDatabases.part_id ListDatabaseParts.part_ids",
    plain="engine version volume_type LogicalDatabase.name encoding"
    " collation NewUser.name NewUser.databases UpdateDatabaseUser.user DeleteDatabaseUser.user new_user granted revoked"
    " DeleteLogicalDatabase.database StartDatabaseImport.database StartDatabaseExport.database locale transfer",
    records=instance_records,
)
