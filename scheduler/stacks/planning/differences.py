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
"""How many changes of one property are shown."""
PROPERTIES_MAX: Final = 100
_CONTEXT_CHARS: Final = 20
_BLOCK: Final = 4096
"""Equal slices are found a hundred times faster than equal items."""


def describe(old: Values, new: Values, decision: Decision, secret: Container[str]) -> tuple[PropertyChange, ...]:
    """Return a plan's lines for the changed properties: old and new text of each part that differs. Secrets are masked."""
    changes = []
    names = sorted(decision.changed)
    for name in names[:PROPERTIES_MAX]:
        shown = name[:CHARS_MAX]
        lines = [(shown, MASK, MASK)] if name in secret else _lines(shown, old.get(name), new.get(name))
        changes += [PropertyChange(*each, name in decision.replacing) for each in lines]
    if len(names) > PROPERTIES_MAX:
        changes.append(PropertyChange(f"{len(names) - PROPERTIES_MAX} more properties", "...", "...", False))
    return tuple(changes)


def _lines(name: str, before: object, after: object) -> list[tuple[str, str, str]]:
    """Return the path, old text and new text of a property's first changes. Equal values mean that it has drifted."""
    found = _parts(name, before, after)
    lines = [(path, *_texts(old, new)) for path, old, new in islice(found, PARTS_MAX)]
    if not lines:
        _, wanted = _texts(None, after)
        return [(name, "(another value in the cloud)", wanted)]
    more_count = sum(1 for _ in found)
    if more_count:
        lines[-1] = (f"{name}, {more_count + 1} more changes", "...", "...")
    return lines


def surely_differs(old: object, new: object, new_resources: Container[str]) -> bool:
    """Tell whether `new` differs from `old`, whatever its unknown values turn out to be.

    A reference to one of the `new_resources` is unknown, but surely new.
    """
    for _, _, value in _parts("", old, new):
        if not isinstance(value, Unknown):
            return True
        if value.is_reference and value.resource in new_resources:
            return True
    return False


def shown_properties(properties: Values, secret: Container[str]) -> Values:
    """Return the properties as a preview shows them: secrets are masked, and unknown values are None."""
    masked = {name: MASK if name in secret and each is not None else each for name, each in properties.items()}
    return dict(_without_unknowns(masked))


def _without_unknowns(value: Any) -> Any:
    """Return a copy of a JSON value with None in place of each `Unknown`."""
    pace()
    if isinstance(value, dict):
        return {key: _without_unknowns(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_without_unknowns, value))
    return None if isinstance(value, Unknown) else value


def _parts(path: str, old: Any, new: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the smallest parts in which two values differ, each as its path, old value and new value."""
    pace()
    if old == new:
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old | new:
            yield from _parts(f"{path}.{key[:CHARS_MAX]}", old.get(key), new.get(key))
    elif isinstance(old, list) and isinstance(new, list):
        # Without their common end, an inserted item does not shift all others.
        same = _common_length(old[::-1], new[::-1])
        pairs = zip_longest(old[: len(old) - same], new[: len(new) - same])
        for index, pair in enumerate(pairs):
            yield from _parts(f"{path}[{index}]", *pair)
    else:
        yield path, old, new


def _common_length(first: Sequence[object], second: Sequence[object]) -> int:
    """Return the length of the common prefix of two sequences."""
    length = 0
    while length < len(first) and first[length : length + _BLOCK] == second[length : length + _BLOCK]:
        pace()
        length += _BLOCK
    rest = map(operator.eq, first[length : length + _BLOCK], second[length : length + _BLOCK])
    return min(length, len(first)) + sum(1 for _ in takewhile(bool, rest))


def _texts(old: object, new: object) -> tuple[str, str]:
    """Return the old and the new value as short texts. Long ones are cut around their first difference."""
    old_text = _text(old)
    new_text = _text(new)
    start = 0
    if max(len(old_text), len(new_text)) > CHARS_MAX:
        start = max(0, _common_length(old_text, new_text) - _CONTEXT_CHARS)
    return _excerpt(old_text, start), _excerpt(new_text, start)


def _excerpt(text: str, start: int) -> str:
    """Return `CHARS_MAX` characters from `start` on, with dots where the text is cut."""
    end = start + CHARS_MAX
    head = "..." if start else ""
    tail = "..." if len(text) > end else ""
    return head + text[start:end] + tail


def _text(value: object) -> str:
    """Return a value as one line like JSON, with words for what is absent or not known yet."""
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
