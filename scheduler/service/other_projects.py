"""Tells administrators that a name which they asked for in vain exists in another project.

Members are told nothing: for them, what their project may not use does not exist (`scheduler.references`).
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from ring.messages import short
from scheduler.records import store
from scheduler.records.backups import BackupState

NAMED_MAX: Final = 3


def owners(connection: Connection, missing: store.NoSuchName) -> list[str]:
    """The projects that have a record of exactly this name or id."""
    found = {
        getattr(record, "project", "")
        for record in store.matching(connection, missing.kind, missing.name)
        if missing.name in (record.id, getattr(record, "name", None))
        and getattr(record, "state", None) is not BackupState.DELETED
    }
    return sorted(found - {"", missing.project})


def hint(missing: store.NoSuchName, projects: list[str]) -> str:
    """The error's sentence, with the projects that have the name."""
    names = ", ".join(projects[:NAMED_MAX])
    if len(projects) > NAMED_MAX:
        names += f" and {len(projects) - NAMED_MAX} more"
    others = f"project {names} has one" if len(projects) == 1 else f"projects {names} have one"
    return f"there is no {store.NOUNS[missing.kind]} {short(missing.name)!r} in project {missing.project}, but {others}"
