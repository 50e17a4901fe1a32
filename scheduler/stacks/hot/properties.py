"""Checks values against their `Property` and converts them. An `Unknown` passes, and no error quotes a value."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from scheduler.stacks.hot.errors import MissingProperty, Path, described, unknown
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty, Property, Unknown
from scheduler.stacks.hot.versions import mistaken_call

_TRUTH: Final = dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True) | dict.fromkeys(
    ("false", "f", "no", "n", "off", "0"), False
)


def mismatch(expected: str, value: object, *path: Any) -> BadProperty:
    return BadProperty(mistaken_call(value) or f"expected {expected}, but this is {described(value)}", *path)


def to_string(value: object) -> str:
    if not isinstance(value, str | int | float):
        raise mismatch("a string", value)
    return str(value)


def to_number(value: object) -> float:
    if isinstance(value, str | int | float) and not isinstance(value, bool):
        with suppress(ValueError, OverflowError):
            if not math.isfinite(number := float(value)) or abs(number) >= 1 << 63:
                raise OverflowError
            return int(value) if str(value).strip().lstrip("+-").isdigit() else number
    raise mismatch("a number of at most 18 digits" if type(value) in (int, float) else "a number", value)


def to_integer(value: object) -> int:
    if (number := to_number(value)) % 1:
        raise BadProperty("expected a whole number")
    return int(number)


def to_boolean(value: object) -> bool:
    if not isinstance(value, str | int) or (truth := _TRUTH.get(str(value).strip().lower())) is None:
        raise mismatch("true or false", value)
    return truth


SCALARS: Final[dict[str, Callable[[object], Any]]] = {
    "string": to_string,
    "integer": to_integer,
    "number": to_number,
    "boolean": to_boolean,
}


def outside(size: float, minimum: float | None, maximum: float | None) -> str:
    """The range in words, if `size` is not in it."""
    if (minimum is None or size >= minimum) and (maximum is None or size <= maximum):
        return ""
    if minimum is None or maximum is None:
        return f"at most {maximum}" if minimum is None else f"at least {minimum}"
    return f"between {minimum} and {maximum}"


def current_name(fields: Mapping[str, Property], name: str) -> str:
    return name if name in fields else next((key for key, each in fields.items() if name in each.old_names), name)


def check_fields(
    fields: Mapping[str, Property] | None, given: object, path: Path, *, require: bool = True
) -> dict[str, Any]:
    """A map with every field. Raises BadProperty."""
    if isinstance(given, Unknown):
        return dict.fromkeys(fields or (), Unknown(given.resource))
    given = {} if given is None else given
    if not isinstance(given, dict):
        raise mismatch("a map (`key: value`)", given, *path)
    if fields is None:
        return given
    found = dict.fromkeys(fields)
    for key, value in given.items():
        if (name := current_name(fields, key)) not in fields:
            error = unknown("property", key, fields, *path, key)
            mistake = not error.meant and mistaken_call(given)
            raise BadProperty(mistake, *path, key) if mistake else error
        if value is None:
            value = fields[name].if_null
        elif isinstance(value, str):
            value = fields[name].synonyms.get(value, value)
        if value is not None:
            if found[name] not in (None, "") and value != "":
                raise BadProperty(f"{name} is also given under an old name; keep only {name}", *path, key)
            found[name] = found[name] or _check(fields[name], value, (*path, key))
    for name, field in fields.items():
        if found[name] is None:
            if field.default is not None:
                found[name] = _check(field, field.default, (*path, name)) if field.fields else field.default
            elif field.required and require:
                missing = MissingProperty(f"the property {name} is required; give it a value", *path)
                missing.name = name
                raise missing
    return found


def _check(field: Property, value: Any, path: Path) -> Any:
    if isinstance(value, Unknown) or field.type == "any":
        return value
    if field.type == "map":
        value = check_fields(field.fields, value, path)
    elif field.type == "list":
        if not isinstance(value, list):
            raise mismatch("a list (`[a, b]`)", value, *path)
        if field.items:
            value = [
                _check(field.items, each, (*path, index)) for index, each in enumerate(paced(value)) if each is not None
            ]
    else:
        try:
            value = SCALARS[field.type](value)
        except BadProperty as error:
            raise BadProperty(str(error), *path) from None
    if field.allowed:
        for each in value if isinstance(value, list) else [value]:
            if each not in field.allowed and not isinstance(each, Unknown):
                raise BadProperty(f"this value is not allowed; write {' or '.join(map(str, field.allowed))}", *path)
    if field.minimum is not None or field.maximum is not None:
        is_number = isinstance(value, int | float)
        if bounds := outside(value if is_number else len(value), field.minimum, field.maximum):
            raise BadProperty(f"the {'value' if is_number else 'length'} must be {bounds}", *path)
    return value
