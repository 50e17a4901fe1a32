"""Typed values in a JSON column write the keys that released versions write, and keep those that they do not know."""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace

import pytest

from ringstead.services.controller.answers import plain
from scheduler.records.mapping.json_fields import OMIT_DEFAULT, JsonFields
from scheduler.records.types import ServerOptions, ServerRecord, ServerState


@dataclass(frozen=True, kw_only=True, eq=False)
class Sample(JsonFields):
    """One field of each sort."""

    name: str
    cards: tuple[tuple[str, int], ...] = ()
    origin: str = field(default="", metadata={"key": "from"})
    count: int = field(default=0, metadata=OMIT_DEFAULT)
    options: ServerOptions | None = None


def test_a_new_value_writes_the_fields_that_it_was_given() -> None:
    """Also empty ones, which another version may index; but neither None nor a default that is marked to be omitted."""
    assert dict(Sample(name="a")) == {"name": "a"}
    assert dict(Sample(name="", cards=(), count=0, options=None)) == {"name": "", "cards": []}


def test_json_is_read_back_with_its_types() -> None:
    """Tuples, nested values and keys that are no Python names survive."""
    value = Sample(name="a", cards=(("lan", 1),), origin="h1", options=ServerOptions(required_tags=("ssd",)))
    stored = {"name": "a", "cards": [["lan", 1]], "from": "h1", "options": {"required_tags": ["ssd"]}}
    assert dict(value) == stored
    read = Sample.of(json.loads(json.dumps(dict(value))))
    assert (read.cards, read.origin, read.options and read.options.required_tags) == ((("lan", 1),), "h1", ("ssd",))
    assert read == value == stored


def test_a_change_touches_only_its_own_keys() -> None:
    """Unknown keys, also nested ones, and empty values that were stored stay."""
    stored = {"name": "a", "cards": [], "count": 2, "newer": [1], "options": {"gpu": "x"}}
    assert replace(Sample.of(stored), origin="h1") == {**stored, "from": "h1"}
    assert replace(Sample.of(stored), count=0, options=None) == {"name": "a", "cards": [], "newer": [1]}
    assert replace(Sample(name="a", origin="h1"), origin="") == {"name": "a", "from": ""}


def test_a_missing_required_key_is_an_error() -> None:
    """An action must never work on an empty id instead."""
    with pytest.raises(ValueError, match="Sample has no 'name'"):
        Sample.of({"cards": []})


def test_a_server_takes_and_shows_its_options_as_released_versions_did() -> None:
    """A dict is converted, and `--json` output has the same dict."""
    options = {"required_traits": ["x"], "newer": 1}
    server = ServerRecord("s", "web", "demo", ServerState.ACTIVE, 512, 1, 1 << 30, "d", "small", 0.0, options=options)
    assert server.options.required_traits == ("x",)
    assert json.loads(json.dumps(plain(server)))["options"] == options
