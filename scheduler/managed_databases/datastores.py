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
    """Return the engine of this name, or PostgreSQL for an empty name. Raises RequestError for an unknown one."""
    engine = ENGINES.get(name.lower() or POSTGRESQL.name)
    if engine is None:
        raise RequestError(f"there is no datastore {short(name)!r}; there is {', '.join(ENGINES)}")
    return engine


def is_database_image(image: ImageRecord) -> bool:
    """Tell whether it is one of the cloud's images for instances. A server of another kind has no use for it."""
    return not image.project and image.properties.get(ENGINE_PROPERTY, "") in ENGINES


def all_images(connection: Connection) -> list[Datastore]:
    """Return every public database image that is ready, the newest first."""
    ready = store.all_of(connection, ImageRecord, project="", state=ImageState.READY)
    offered = [image for image in ready if _is_offered(image)]
    offered.sort(key=_recency, reverse=True)
    return [_datastore(image) for image in offered]


def _is_offered(image: ImageRecord) -> bool:
    """Tell whether an image is public, and its properties name a known engine and a version."""
    has_engine = image.properties.get(ENGINE_PROPERTY, "") in ENGINES
    has_version = bool(_VERSION.fullmatch(image.properties.get(VERSION_PROPERTY, "")))
    return has_engine and has_version and image.visibility is Visibility.PUBLIC


def _version_numbers(image: ImageRecord) -> tuple[int, ...]:
    """Return an image's version as numbers, such as `(15, 18)`."""
    return tuple(int(part) for part in image.properties[VERSION_PROPERTY].split("."))


def _recency(image: ImageRecord) -> tuple[tuple[int, ...], float, str]:
    """Return the key that sorts images by version, and then by the time of their creation."""
    return _version_numbers(image), image.created_s, image.id


def _datastore(image: ImageRecord) -> Datastore:
    """Describe a database image from its properties."""
    engine = image.properties[ENGINE_PROPERTY]
    major, *_ = _version_numbers(image)
    features = Features.of(image.properties)
    return Datastore(
        engine=engine,
        version=str(major),
        full_version=image.properties[VERSION_PROPERTY],
        image_id=image.id,
        image=image.name,
        settings=ENGINES[engine].settings,
        extensions=features.extensions,
        libc=features.libc,
    )


def datastores(connection: Connection) -> list[Datastore]:
    """Return the newest image of each major version, the newest version first."""
    found: dict[tuple[str, str], Datastore] = {}
    for each in all_images(connection):
        found.setdefault((each.engine, each.version), each)
    return list(found.values())


def newest_fitting(images: Sequence[Datastore], engine: str, major: str, needed: Features) -> Datastore | None:
    """Return the first of these images that has the major version and the needed features, or None."""
    for image in images:
        if image.engine == engine and image.version == major and not _lacking(image, needed):
            return image
    return None


def unfit_text(image: Datastore, needed: Features) -> str:
    """Return a sentence that says which needed features an image lacks, and how to get one that has them."""
    missing = " and ".join(short(each) for each in _lacking(image, needed)[:4])
    command = f"ringstead database image --version {image.version}"
    if POSTGIS in needed.extensions:
        command += " --postgis"
    return f"the image {image.image} lacks {missing}, which the data may need; an administrator runs `{command}`"


def _lacking(image: Datastore, needed: Features) -> list[str]:
    """Return, in words, each needed feature that the image lacks."""
    return Features(image.extensions, image.libc).lacks(needed)


def find_datastore(connection: Connection, engine: str, version: str, needed: Features = NO_FEATURES) -> Datastore:
    """Return the newest image of a version that has the needed features. Raises RequestError if there is none.

    An empty `version` means the newest one.
    """
    name = engine_named(engine).name
    offered = [each for each in datastores(connection) if each.engine == name]
    for each in offered:
        if version in ("", each.version, each.full_version):
            fitting = newest_fitting(all_images(connection), name, each.version, needed)
            if fitting:
                return fitting
            raise RequestError(unfit_text(each, needed))
    if not offered:
        raise RequestError(
            "there is no database image yet; an administrator builds one with `ringstead database image`"
        )
    versions = ", ".join(each.version for each in offered)
    raise RequestError(f"there is no image of {name} {short(version)}; there are images of version {versions}")
