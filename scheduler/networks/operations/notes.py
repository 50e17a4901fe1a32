"""Names, descriptions and tags of networking records: what people read, and no host does."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.networks.operations.errors import RevisionChanged
from scheduler.records import store
from scheduler.records.network.networks import (
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    RouterRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetPoolRecord,
    SubnetRecord,
)
from scheduler.records.network.qos import QosPolicyRecord
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import TransactionContext

CHARACTERS_MAX: Final = 255
TAGS_MAX: Final = 50

N = TypeVar("N", NetworkRecord, SubnetRecord)
Named = (
    NetworkRecord
    | SubnetRecord
    | PortRecord
    | SecurityGroupRecord
    | RouterRecord
    | FloatingIpRecord
    | QosPolicyRecord
    | SubnetPoolRecord
)
R = TypeVar("R", bound=Named | RuleRecord)


@dataclass(frozen=True, slots=True)
class Notes:
    """A change of description and tags. None stays as it is; `tags` replaces all before any is added or removed.

    With `if_revision`, the request that has these notes is carried out only if the record still has that revision.
    """

    description: str | None = None
    tags: tuple[str, ...] | None = None
    add_tags: tuple[str, ...] = ()
    remove_tags: tuple[str, ...] = ()
    if_revision: int | None = None


def check_text(noun: str, text: str) -> str:
    """One short line. Raises RequestError."""
    if len(text) > CHARACTERS_MAX or not text.isprintable():
        raise RequestError(f"a {noun} is one line of at most {CHARACTERS_MAX} printable characters")
    return text


def check_tags(tags: Collection[str], count_max: int = TAGS_MAX) -> tuple[str, ...]:
    """Check the tags, and return them sorted, each once. Raises RequestError."""
    if len(tags) > count_max or not all(check_text("tag", tag) and "," not in tag for tag in tags):
        raise RequestError(f"there can be {count_max} tags, and none of them is empty or has a comma")
    return tuple(sorted({*tags}))


def annotate(connection: Connection, record: R, notes: Notes) -> R:
    """Store the change. The caller holds the lock, and read the record before it changed it. RequestError."""
    if notes.if_revision not in (None, record.revision):
        raise RevisionChanged(f"the revision number is {record.revision}, not {notes.if_revision}; read it again")
    tags = {*(record.tags if notes.tags is None else notes.tags), *notes.add_tags} - {*notes.remove_tags}
    description = record.description if notes.description is None else check_text("description", notes.description)
    return changed(connection, record, description=description, tags=check_tags(tags))


def rename(connection: Connection, record: N, name: str | None) -> N:
    """Give a record any name, as in `scheduler.transactions.display_names`. None keeps the name. Raises RequestError."""
    if name is None:
        return record
    names = names_for(connection, type(record), record.id, name, project=record.project)
    store.change(connection, type(record), record.id, **names)
    return replace(record, **names)


def touch(transaction: TransactionContext, record: R) -> None:
    """Count a change of what belongs to the record but is stored elsewhere, such as a group's rules."""
    store.change(transaction.connection, type(record), record.id, updated_s=transaction.now_s)


def changed(connection: Connection, record: R, **values: Any) -> R:
    """Store those of the values that are not None."""
    new = {key: value for key, value in values.items() if value is not None and value != getattr(record, key)}
    if new:
        store.change(connection, type(record), record.id, **new)
    return replace(record, **new)
