"""Names that need not be unique.

Problem: commands find a server or volume by a name that is unique in its project. OpenStack's clients use ids, and expect
to get any name back as they sent it: empty, long, with a slash, or the same twice.

Idea: such a name is kept as `display_name`, and the record gets a unique name like it. A name that is valid and free is
simply the name.

Rejected: dropping uniqueness. Scripts rely on a second `server create web` being refused.
"""

from __future__ import annotations

from typing import Any, Final, Protocol, runtime_checkable

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.records import store

DISPLAY_CHARACTERS_MAX: Final = 255
STEM_CHARACTERS_MAX: Final = 54
"""Leaves room in a name for a dash and eight characters of the id."""


@runtime_checkable
class Displayed(Protocol):
    @property
    def id(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def display_name(self) -> str | None: ...


def displayed(record: Displayed) -> str:
    return record.name if record.display_name is None else record.display_name


def names_for(
    connection: Connection, kind: type[Displayed], record_id: str, wanted: str, **scope: str
) -> dict[str, Any]:
    """The fields `name` and `display_name`; `scope` has the columns within which names are unique. RequestError."""
    if len(wanted) > DISPLAY_CHARACTERS_MAX or not wanted.isprintable():
        raise RequestError(f"a name has at most {DISPLAY_CHARACTERS_MAX} characters, all printable")
    stem = wanted.replace("/", "-").lstrip("- ")[:STEM_CHARACTERS_MAX].rstrip() or store.NOUNS[kind]
    store.lock_name(connection, wanted)
    if stem == wanted and all(each.id == record_id for each in store.all_of(connection, kind, name=wanted, **scope)):
        return {"name": wanted, "display_name": None}
    return {"name": f"{stem}-{record_id[-8:]}", "display_name": wanted}
