"""The declarations of kinds, and the tables that are derived from them."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, make_dataclass

import pytest
from sqlalchemy import Engine, MetaData

from ringstead.api.core.rights import may
from scheduler.records.kinds import BY_NAME, KINDS
from scheduler.records.mapping.columns import derive_table
from scheduler.records.mapping.declaration import Owner, Stored
from scheduler.records.store import from_row
from scheduler.records.types import Visibility
from scheduler.requests.base import Resource
from scheduler.service.service import Caller


@dataclass(frozen=True, slots=True)
class Everything:
    id: str
    text: str = "it's"
    size_bytes: int = 1 << 40
    ratio: float = 0.5
    is_on: bool = True
    content: bytes | None = None
    visibility: Visibility = Visibility.PRIVATE
    tags: tuple[str, ...] = ("a",)
    labels: Mapping[str, str] = field(default_factory=dict)
    limit: int | None = None


def test_a_row_without_the_new_fields_has_their_defaults(engine: Engine) -> None:
    """The previous release inserts such rows."""
    table = derive_table(Everything, Stored("", "everything"), MetaData())
    with engine.connect() as connection:
        table.create(connection)
        connection.exec_driver_sql("INSERT INTO everything (id) VALUES ('1')")
        assert from_row(Everything, connection.execute(table.select()).one()) == Everything("1")


@pytest.mark.parametrize(
    ("record", "message"),
    [
        (Everything, "Everything has no field 'names'"),
        (make_dataclass("Listed", [("id", str), ("names", list[str])]), "no column can hold the field 'names'"),
    ],
)
def test_a_wrong_declaration_names_its_field(record: type, message: str) -> None:
    """A misspelt index would otherwise be left out silently."""
    with pytest.raises(TypeError, match=message):
        derive_table(record, Stored("", "wrong", indexed="names"), MetaData())


def test_kinds_do_not_share_names() -> None:
    """The later declaration would replace the earlier one."""
    for names in (
        [kind.name for kind in KINDS if kind.name],
        [kind.command.words for kind in KINDS if kind.command],
        [kind.record for kind in KINDS if kind.stored],
    ):
        assert len(names) == len(set(names))


def test_a_kind_that_projects_own_has_a_project() -> None:
    """A record without one would be readable by every project."""
    for kind in KINDS:
        assert kind.owner is not Owner.PROJECT or "project" in kind.record.__dataclass_fields__, kind.noun


def test_only_a_declared_owner_opens_a_search() -> None:
    """Without a project, members change nothing, and read no kind that is unknown or the operator's."""
    member = Caller("ann", "demo")
    for name in ("", "unknown", "host", "task"):
        assert not may(member, f"{name}.list", Resource(name))
    assert not any(may(member, f"{name}.delete", Resource(name)) for name in BY_NAME)


def test_records_load_no_large_library() -> None:
    """Commands import them."""
    script = "import sys, scheduler.records.kinds as k; [e.record for e in k.KINDS if e.stored]; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    assert not {"sqlalchemy", "cattrs", "trio"} & {*loaded.split()}
