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

_TRUTH: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


def mismatch(expected: str, value: object, *path: Any) -> BadProperty:
    """Make the error for a value that is not of the `expected` kind. If it looks like a wrong call, the error says that."""
    return BadProperty(mistaken_call(value) or f"expected {expected}, but this is {described(value)}", *path)


def to_string(value: object) -> str:
    """Convert a string, number or boolean to a string. Raises BadProperty for anything else."""
    if not isinstance(value, str | int | float):
        raise mismatch("a string", value)
    return str(value)


def to_number(value: object) -> float:
    """Convert a number or its text to a finite number. Digits alone give an int. Raises BadProperty."""
    if isinstance(value, str | int | float) and not isinstance(value, bool):
        with suppress(ValueError, OverflowError):
            number = float(value)
            if math.isfinite(number) and abs(number) < 1 << 63:
                is_whole = str(value).strip().lstrip("+-").isdigit()
                return int(value) if is_whole else number
    expected = "a number of at most 18 digits" if type(value) in (int, float) else "a number"
    raise mismatch(expected, value)


def to_integer(value: object) -> int:
    """Convert a whole number or its text to an int. Raises BadProperty."""
    number = to_number(value)
    if number % 1:
        raise BadProperty("expected a whole number")
    return int(number)


def to_boolean(value: object) -> bool:
    """Convert a boolean, 0, 1 or a word such as `yes` to a boolean. Raises BadProperty."""
    if isinstance(value, str | int):
        word = str(value).strip().lower()
        if word in _TRUTH:
            return _TRUTH[word]
    raise mismatch("true or false", value)


SCALARS: Final[dict[str, Callable[[object], Any]]] = {
    "string": to_string,
    "integer": to_integer,
    "number": to_number,
    "boolean": to_boolean,
}


def outside(size: float, minimum: float | None, maximum: float | None) -> str:
    """Return the range in words, such as `at least 1`, if `size` is outside it. Else return an empty string."""
    is_large_enough = minimum is None or size >= minimum
    is_small_enough = maximum is None or size <= maximum
    if is_large_enough and is_small_enough:
        return ""
    if minimum is None:
        return f"at most {maximum}"
    if maximum is None:
        return f"at least {minimum}"
    return f"between {minimum} and {maximum}"


def current_name(fields: Mapping[str, Property], name: str) -> str:
    """Return the name of the field that has `name` as an old name. Any other name is returned as it is."""
    if name in fields:
        return name
    for key, field in fields.items():
        if name in field.old_names:
            return key
    return name


def check_fields(
    fields: Mapping[str, Property] | None, given: object, path: Path, *, require: bool = True
) -> dict[str, Any]:
    """Check a map against its fields, and return it with converted values. Raises BadProperty.

    The result has every field, with its default or None if it is unset. `fields` of None takes any map. Without
    `require`, a required field may be missing.
    """
    if isinstance(given, Unknown):
        return dict.fromkeys(fields or (), Unknown(given.resource))
    if given is None:
        given = {}
    if not isinstance(given, dict):
        raise mismatch("a map (`key: value`)", given, *path)
    if fields is None:
        return given
    found = dict.fromkeys(fields)
    for key, value in given.items():
        name = current_name(fields, key)
        if name not in fields:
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
    """Check one value against its property's type, allowed values and bounds, and return it converted.

    Raises BadProperty.
    """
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
        items = value if isinstance(value, list) else [value]
        for each in items:
            if each not in field.allowed and not isinstance(each, Unknown):
                choices = " or ".join(map(str, field.allowed))
                raise BadProperty(f"this value is not allowed; write {choices}", *path)
    if field.minimum is not None or field.maximum is not None:
        is_number = isinstance(value, int | float)
        size = value if is_number else len(value)
        if bounds := outside(size, field.minimum, field.maximum):
            what = "value" if is_number else "length"
            raise BadProperty(f"the {what} must be {bounds}", *path)
    return value
