"""All that the controller knows of a kind of database, and the images that offer it.

The rest is in the guest, behind `guest_protocol`. Only the cloud's own images count: no project may supply another's guest.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.databases import Datastore, Setting
from scheduler.errors import RequestError
from scheduler.managed_databases import postgresql
from scheduler.managed_databases.guest_protocol import ENGINE_PROPERTY, VERSION_PROPERTY
from scheduler.managed_databases.image.features import NO_FEATURES, POSTGIS, Features
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState, Visibility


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


def is_database_image(image: ImageRecord) -> bool:
    """Tell whether it is one of the cloud's images for instances. A server of another kind has no use for it."""
    return not image.project and image.properties.get(ENGINE_PROPERTY, "") in ENGINES


def all_images(connection: Connection) -> list[Datastore]:
    """Every database image, the newest first."""
    images = [
        (tuple(map(int, full.split("."))), image.created_s, image.id, full, engine, image)
        for image in store.all_of(connection, ImageRecord, project="", state=ImageState.READY)
        if (engine := image.properties.get(ENGINE_PROPERTY, "")) in ENGINES
        and _VERSION.fullmatch(full := image.properties.get(VERSION_PROPERTY, ""))
        and image.visibility is Visibility.PUBLIC
    ]
    found = []
    for (major, *_), _, image_id, full, engine, image in sorted(images, reverse=True):
        features = Features.of(image.properties)
        settings = ENGINES[engine].settings
        found.append(
            Datastore(engine, str(major), full, image_id, image.name, settings, features.extensions, features.libc)
        )
    return found


def datastores(connection: Connection) -> list[Datastore]:
    """Each major version with its newest image, the newest first."""
    found: dict[tuple[str, str], Datastore] = {}
    for each in all_images(connection):
        found.setdefault((each.engine, each.version), each)
    return list(found.values())


def newest_fitting(images: Sequence[Datastore], engine: str, major: str, needed: Features) -> Datastore | None:
    """The first image of a major version that has what an instance's data needs."""
    of_version = (each for each in images if (each.engine, each.version) == (engine, major))
    return next((each for each in of_version if not _lacking(each, needed)), None)


def unfit_text(image: Datastore, needed: Features) -> str:
    """Says what an image lacks, and how to get one that has it."""
    missing = " and ".join(short(each) for each in _lacking(image, needed)[:4])
    command = f"ringstead database image --version {image.version}"
    if POSTGIS in needed.extensions:
        command += " --postgis"
    return f"the image {image.image} lacks {missing}, which the data may need; an administrator runs `{command}`"


def _lacking(image: Datastore, needed: Features) -> list[str]:
    return Features(image.extensions, image.libc).lacks(needed)


def find_datastore(connection: Connection, engine: str, version: str, needed: Features = NO_FEATURES) -> Datastore:
    """The newest image that has the needed features. Without a version, of the newest version. RequestError."""
    name = engine_named(engine).name
    offered = [each for each in datastores(connection) if each.engine == name]
    for each in offered:
        if version in ("", each.version, each.full_version):
            if fitting := newest_fitting(all_images(connection), name, each.version, needed):
                return fitting
            raise RequestError(unfit_text(each, needed))
    if not offered:
        raise RequestError(
            "there is no database image yet; an administrator builds one with `ringstead database image`"
        )
    versions = ", ".join(each.version for each in offered)
    raise RequestError(f"there is no image of {name} {short(version)}; there are images of version {versions}")
