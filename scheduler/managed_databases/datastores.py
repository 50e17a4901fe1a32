"""All that the controller knows of a kind of database, and the images that offer it.

The rest is in the guest, behind `guest_protocol`. Only the cloud's own images count: no project may supply another's guest.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from ring.messages import short
from scheduler.errors import RequestError
from scheduler.managed_databases import postgresql
from scheduler.managed_databases.guest_protocol import ENGINE_PROPERTY, VERSION_PROPERTY
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState, Visibility
from scheduler.requests.answers.databases import Datastore, Setting


@dataclass(frozen=True)
class DatabaseEngine:
    """A kind of database. The checks raise RequestError.

    check_setting   takes a name and a value, and the memory in MiB if that is known
    check_name      takes the noun `user` or `database`, and a name
    tuned           the defaults for memory in MiB, vCPUs and the disk's bytes
    verifier        what the guest stores for a password, with a salt
    """

    name: str
    port: int
    settings: tuple[Setting, ...]
    check_setting: Callable[[str, str, int], None]
    check_name: Callable[[str, str], None]
    tuned: Callable[[int, int, int], dict[str, str]]
    verifier: Callable[[str, bytes], str]


POSTGRESQL: Final = DatabaseEngine(
    "postgresql",
    5432,
    postgresql.SETTINGS,
    postgresql.check_setting,
    postgresql.check_name,
    postgresql.tuned,
    postgresql.verifier,
)
ENGINES: Final[Mapping[str, DatabaseEngine]] = {POSTGRESQL.name: POSTGRESQL}
_VERSION: Final = re.compile(r"[0-9]{1,4}(\.[0-9]{1,4}){0,2}")


def engine_named(name: str) -> DatabaseEngine:
    """An empty name is PostgreSQL. RequestError."""
    if (engine := ENGINES.get(name.lower() or POSTGRESQL.name)) is None:
        raise RequestError(f"there is no datastore {short(name)!r}; there is {', '.join(ENGINES)}")
    return engine


def datastores(connection: Connection) -> list[Datastore]:
    """Each major version with its newest image, the newest first."""
    images = [
        (tuple(map(int, full.split("."))), image.created_s, image.id, full, engine, image.name)
        for image in store.all_of(connection, ImageRecord, project="", state=ImageState.READY)
        if (engine := image.properties.get(ENGINE_PROPERTY, "")) in ENGINES
        and _VERSION.fullmatch(full := image.properties.get(VERSION_PROPERTY, ""))
        and image.visibility is Visibility.PUBLIC
    ]
    found: dict[tuple[str, int], Datastore] = {}
    for (major, *_), _, image_id, full, engine, name in sorted(images, reverse=True):
        found.setdefault((engine, major), Datastore(engine, str(major), full, image_id, name, ENGINES[engine].settings))
    return list(found.values())


def find_datastore(connection: Connection, engine: str, version: str) -> Datastore:
    """Without a version, the newest. RequestError."""
    name = engine_named(engine).name
    offered = [each for each in datastores(connection) if each.engine == name]
    for each in offered:
        if version in ("", each.version, each.full_version):
            return each
    if not offered:
        raise RequestError(
            "there is no database image yet; an administrator builds one with `ringstead database image`"
        )
    versions = ", ".join(each.version for each in offered)
    raise RequestError(f"there is no image of {name} {short(version)}; there are images of version {versions}")
