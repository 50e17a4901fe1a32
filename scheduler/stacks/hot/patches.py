"""Hides the known mistakes of a source, so that the next check finds another one.

Problem: a check stops at its first mistake, but the user wants to see all of them, and each only once.

Idea: `Unknown` passes every check. So a wrong part is replaced by it, and what depends on that part causes no second
message. A misspelt key gets the name that was meant. If a mistake comes again, the patch moves up to the part around it.
The search ends at a mistake that nothing can hide, such as an exceeded limit.

Invariants:
- A patched source is only checked: it is never stored or applied.
- A patch copies what it changes, because a YAML alias may share that value.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from scheduler.stacks.hot.errors import MissingProperty, Path, TemplateError, TooLarge, UnknownName
from scheduler.stacks.hot.schema import UNKNOWN
from scheduler.stacks.hot.versions import FUNCTIONS

Change = Callable[[Any], Any]
"""Returns the replacement of a value, and leaves that value as it is: an alias may share it."""

_NO_TYPE: Final = "OS::Heat::None"
_VALUE_KEYS: Final = ("properties", "metadata", "update_policy")


class Patches:
    """The changes to the files of one source. The `parameters` of these names have no known value, in any template."""

    def __init__(self) -> None:
        self.parameters: set[str] = set()
        self._changes: list[tuple[str, Path, Change]] = []
        self._hidden: dict[tuple[str, Path], Path] = {}
        """By the place of a mistake, the part that was last replaced for it."""

    def applied(self, file: str, data: dict[str, Any]) -> dict[str, Any]:
        """Return a file's content with its changes."""
        for name, path, change in self._changes:
            if name == file:
                data = _changed(data, path, change)
        return data

    def is_new(self, error: TemplateError) -> bool:
        """Whether the mistake is in a place that has no patch yet."""
        return (error.file, _place(error)) not in self._hidden

    def hide(self, error: TemplateError) -> bool:
        """Add a patch for a mistake, or a wider one if it has come again. Returns False if the search must end."""
        if error.cause is None or isinstance(error.cause, TooLarge) or not error.keys:
            return False
        place = _place(error)
        earlier = self._hidden.get((error.file, place))
        path = place if earlier is None else earlier[:-1]
        self._hidden[error.file, place] = path
        if len(path) >= 2 and path[0] in ("parameters", "parameter_defaults"):
            self.parameters.add(path[1])
        cause = error.cause
        if earlier is None and isinstance(cause, UnknownName) and cause.name == path[-1]:
            patch = self._for_key(path, cause.meant)
        else:
            patch = _for_value(path)
        if patch:
            self._changes.append((error.file, *patch))
        return patch is not None

    def _for_key(self, path: Path, meant: str) -> tuple[Path, Change] | None:
        """Return the patch that gives a wrong key the name that was meant, or drops it. None if that is not safe."""
        if len(path) == 2 and path[0] == "parameters":
            self.parameters.add(meant)
        if len(path) == 1 and not meant:
            return None  # other parts may refer to what it holds
        is_value = len(path) > 3 and path[2] in _VALUE_KEYS
        return path[:-1], partial(_renamed, path[-1], meant, is_value)


def _place(error: TemplateError) -> Path:
    """Return the path of a mistake. For a missing property, it is the path that the property would have."""
    return (*error.keys, error.cause.name) if isinstance(error.cause, MissingProperty) else error.keys


def _for_value(path: Path) -> tuple[Path, Change] | None:
    """Return the patch that hides a wrong value: a path, and the change there. None if nothing can hide it.

    It replaces the smallest part that the rest of the template can do without.
    """
    match path:
        case ("parameters", _, *_):
            return path[:2], lambda old: {"type": "json", "default": {}} if old is not None else None
        case ("parameter_defaults", _, *_) | ("conditions", _, *_):
            return path[:2], lambda _: UNKNOWN
        case ("parameter_groups", *_):
            return path[:1], lambda _: None
        case ("outputs", _, *_):
            return path[:2], lambda _: {"value": UNKNOWN}
        case ("resources", _):
            return path, lambda _: {"type": _NO_TYPE}
        case ("resources", _, "type", *_):
            return path[:2], lambda old: {"type": _NO_TYPE, "properties": old.get("properties")}
        case ("resources", _, "condition" | "external_id", *_):
            return path[:3], lambda _: UNKNOWN
        case ("resources", _, key, *_) if key in _VALUE_KEYS:
            return path, lambda _: UNKNOWN
        case ("resources", _, key, *_):
            return path[:2], partial(_renamed, key, "", False)
    return None


def _renamed(key: str, meant: str, is_value: bool, old: Any) -> Any:
    """Return a copy of the map `old` in which `key` is called `meant`, or is dropped if that is empty.

    With `is_value`, the key's value becomes `Unknown`, because the guess at a property's name may be wrong.
    """
    if not isinstance(old, dict):
        return old
    if key not in old:  # a function has made it
        return UNKNOWN if is_value else old
    new = {name: each for name, each in old.items() if name != key}
    if meant:
        new.setdefault(meant, UNKNOWN if is_value else old[key])
    return new


def _changed(value: Any, path: Path, change: Change) -> Any:
    """Return a copy with the change. Within a resource's values, the part where the path ends early becomes unknown."""
    if not path:
        return change(value)
    key = path[0]
    if isinstance(value, list) and isinstance(key, int) and key < len(value):
        return [*value[:key], _changed(value[key], path[1:], change), *value[key + 1 :]]
    if isinstance(value, dict) and key in value:
        return {**value, key: _changed(value[key], path[1:], change)}
    if value is None or (isinstance(value, dict) and not _is_call(value)):
        inner = _changed(None, path[1:], change)
        if inner is None:
            return value
        return {**(value or {}), key: inner}
    return UNKNOWN


def _is_call(value: dict[str, Any]) -> bool:
    """Whether a map is a call of a template function."""
    return len(value) == 1 and next(iter(value)) in FUNCTIONS
