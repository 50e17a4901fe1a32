"""Frozen dataclasses that are stored as a JSON object in one column.

Problem: controllers of neighbouring versions share a database. Each must find the keys that it expects, even with an empty
value, and must not lose the keys that only the other one knows. A plain conversion of a dataclass writes every field and
drops the rest.

Idea: a value keeps its JSON beside its typed fields. It writes the fields that it was made with, and `dataclasses.replace`
changes only the keys of the fields that change. cattrs converts each field by its annotation.

Released versions had a dict in this place, so a value is also a read-only mapping of its JSON. The database layer stores
that mapping. Other code uses the fields, and a test checks this.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import MISSING, dataclass, field, fields
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self, get_type_hints

if TYPE_CHECKING:
    from cattrs import Converter

OMIT_DEFAULT: Final = {"omit_default": True}
"""Metadata of a field whose key is absent while it has its default. The metadata `key` gives a field another key."""


@dataclass(frozen=True, kw_only=True, eq=False)
class JsonFields(Mapping[str, Any]):
    """Subclasses take the same `dataclass` options, so that two values are equal if their JSON is. None is never stored."""

    stored: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The JSON, with the keys that this class does not know."""
    _given: ClassVar[frozenset[str]] = frozenset()

    def __new__(cls, **given: Any) -> Self:
        """Note which fields the caller names. `replace` names all of them, and is known by `stored`."""
        value = super().__new__(cls)
        if given and "stored" not in given:
            vars(value)["_given"] = frozenset(given)
        return value

    def __post_init__(self) -> None:
        stored = dict(self.stored)
        for name, spec in _specs(type(self)).items():
            value = getattr(self, name)
            if value is None or (spec.omit_default and value == spec.default):
                stored.pop(spec.key, None)
            elif value != spec.default or name in self._given or spec.key in stored:
                stored[spec.key] = spec.write(value)
        vars(self)["stored"] = stored

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Self:
        """Read JSON, or another class's value. Raises ValueError if it lacks a field that has no default."""
        if isinstance(stored, cls):
            return stored
        value, plain = object.__new__(cls), dict(stored.stored if isinstance(stored, JsonFields) else stored)
        values = vars(value)  # `__init__` would write the JSON anew, and lists read thousands of rows
        defaults, required, by_key = _reading(cls)
        values.update(defaults)
        for key in required:
            if plain.get(key) is None:
                raise ValueError(f"the stored {cls.__name__} has no {key!r}")
        for key, found in plain.items():
            for name, spec in by_key.get(key, ()) if found is not None else ():
                values[name] = spec.read(found, spec.hint)
        values["stored"] = plain
        return value

    def __getitem__(self, key: str) -> Any:
        return self.stored[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self.stored)

    def __len__(self) -> int:
        return len(self.stored)


@dataclass(frozen=True, slots=True)
class _Spec:
    key: str
    hint: Any
    default: Any
    omit_default: bool
    read: Callable[[Any, Any], Any]
    write: Callable[[Any], Any]


@cache
def _specs(kind: type[JsonFields]) -> dict[str, _Spec]:
    hints = get_type_hints(kind)
    return {
        each.name: _Spec(
            each.metadata.get("key", each.name),
            hints[each.name],
            each.default if each.default_factory is MISSING else each.default_factory(),
            "omit_default" in each.metadata,
            converter().get_structure_hook(hints[each.name]),
            converter().get_unstructure_hook(hints[each.name]),
        )
        for each in fields(kind)
        if each.name != "stored"
    }


@cache
def _reading(kind: type[JsonFields]) -> tuple[dict[str, Any], list[str], dict[str, list[tuple[str, _Spec]]]]:
    """The defaults by field, the keys without one, and the fields by key. Stored JSON has few of a class's keys."""
    specs = _specs(kind)
    by_key: dict[str, list[tuple[str, _Spec]]] = {}
    for name, spec in specs.items():
        by_key.setdefault(spec.key, []).append((name, spec))
    required = [spec.key for spec in specs.values() if spec.default is MISSING]
    return {name: spec.default for name, spec in specs.items()}, required, by_key


def _is_nested(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, JsonFields)


@cache
def converter() -> Converter:
    """The converter of fields. It is made at its first use, because cattrs is slow to import and commands import records."""
    from cattrs import Converter

    made = Converter(unstruct_collection_overrides={tuple: list}, detailed_validation=False)
    made.register_structure_hook_func(_is_nested, lambda stored, kind: kind.of(stored))
    made.register_unstructure_hook_func(_is_nested, dict)
    return made
