"""Puts the changes of a resource's properties into short words. Pure."""

from __future__ import annotations

import json
import operator
from collections.abc import Container, Iterator, Sequence
from itertools import islice, takewhile, zip_longest
from typing import Any, Final

from scheduler.answers.stack_plans import PropertyChange
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.schema import Unknown, Values
from scheduler.stacks.planning.changes import Decision

CHARS_MAX: Final = 100
PARTS_MAX: Final = 10
"""The changes that are shown of one property."""
PROPERTIES_MAX: Final = 100
_CONTEXT_CHARS: Final = 20
_BLOCK: Final = 4096
"""Equal slices are found a hundred times faster than equal items."""


def describe(old: Values, new: Values, decision: Decision, secret: Container[str]) -> tuple[PropertyChange, ...]:
    changes = []
    names = sorted(decision.changed)
    for name in names[:PROPERTIES_MAX]:
        before, after = old.get(name), new.get(name)
        shown = name[:CHARS_MAX]
        if name in secret:
            parts = [(shown, MASK, MASK)]
        else:
            found = _parts(shown, before, after)
            parts = [(path, *_texts(*pair)) for path, *pair in islice(found, PARTS_MAX)]
            if more := sum(1 for _ in found):
                parts[-1] = (f"{shown}, {more + 1} more changes", "...", "...")
        parts = parts or [(shown, "(another value in the cloud)", _texts(None, after)[1])]
        changes += [PropertyChange(*each, name in decision.replacing) for each in parts]
    if len(names) > PROPERTIES_MAX:
        changes.append(PropertyChange(f"{len(names) - PROPERTIES_MAX} more properties", "...", "...", False))
    return tuple(changes)


def surely_differs(old: object, new: object, new_resources: Container[str]) -> bool:
    """Whether it differs whatever the unknown values turn out to be."""
    values = (after for _, _, after in _parts("", old, new))
    return any(
        not isinstance(each, Unknown) or (each.is_reference and each.resource in new_resources) for each in values
    )


def shown_properties(properties: Values, secret: Container[str]) -> Values:
    masked = {name: MASK if name in secret and each is not None else each for name, each in properties.items()}
    return dict(_without_unknowns(masked))


def _without_unknowns(value: Any) -> Any:
    pace()
    if isinstance(value, dict):
        return {key: _without_unknowns(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_without_unknowns, value))
    return None if isinstance(value, Unknown) else value


def _parts(path: str, old: Any, new: Any) -> Iterator[tuple[str, Any, Any]]:
    """The smallest parts that differ."""
    pace()
    if old == new:
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old | new:
            yield from _parts(f"{path}.{key[:CHARS_MAX]}", old.get(key), new.get(key))
    elif isinstance(old, list) and isinstance(new, list):
        # Without their common end, an inserted item does not shift all others.
        same = _common_length(old[::-1], new[::-1])
        for index, pair in enumerate(zip_longest(old[: len(old) - same], new[: len(new) - same])):
            yield from _parts(f"{path}[{index}]", *pair)
    else:
        yield path, old, new


def _common_length(first: Sequence[object], second: Sequence[object]) -> int:
    length = 0
    while length < len(first) and first[length : length + _BLOCK] == second[length : length + _BLOCK]:
        pace()
        length += _BLOCK
    rest = map(operator.eq, first[length : length + _BLOCK], second[length : length + _BLOCK])
    return min(length, len(first)) + sum(1 for _ in takewhile(bool, rest))


def _texts(old: object, new: object) -> tuple[str, str]:
    """Long values are cut around their first difference."""
    texts = _text(old), _text(new)
    start = max(0, _common_length(*texts) - _CONTEXT_CHARS) if max(map(len, texts)) > CHARS_MAX else 0
    end = start + CHARS_MAX
    first, second = (f"{'...' * bool(start)}{each[start:end]}{'...' * (len(each) > end)}" for each in texts)
    return first, second


def _text(value: object) -> str:
    pace(len(value) if isinstance(value, str) else 0)
    match value:
        case None:
            return "(none)"
        case Unknown(resource, is_reference):
            return f"(the new {resource})" if is_reference else f"(known after {resource or 'the update'})"
        case dict():
            return "{" + ", ".join(f"{key}: {_text(each)}" for key, each in value.items() if each is not None) + "}"
        case list():
            return f"[{', '.join(map(_text, value))}]"
    return json.dumps(value, ensure_ascii=False)
