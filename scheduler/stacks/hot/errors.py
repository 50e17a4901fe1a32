"""Mistakes in templates, and the words for them."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Any

from scheduler.errors import RequestError
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty

Path = tuple[Any, ...]
"""Keys and indexes that lead into a document."""


class TemplateError(RequestError):
    """The user's: a mistake in a stack's source. The whole reads `FILE:LINE: PATH: PROBLEM HINT`."""

    def __init__(self, problem: str, file: str = "", line: int = 0, path: Path = (), hint: str = "") -> None:
        self.problem, self.file, self.line, self.path = problem, file, line, ".".join(map(brief, path))
        parts = (f"{file}:{line}" if line else file, self.path, f"{problem} {hint}".strip())
        super().__init__(": ".join(filter(None, parts)))


class BadName(BadProperty):
    """The template's: a name that does not exist, which no value of a parameter can mend."""

    hint = ""


class TooLarge(BadProperty):
    """The template's: it exceeds one of the limits."""


def brief(value: object) -> str:
    """A name or value for a message: short, and on one line."""
    text = str(value)
    text = text if len(text) <= 120 else f"{text[:117]}..."
    return text if text.isprintable() and text else repr(text)


def kind_of(value: object) -> str:
    kinds = {dict: "a map", list: "a list", str: "a string", bool: "a boolean", int: "a number", float: "a number"}
    return "empty" if value is None else kinds.get(type(value), "a value of another resource")


def suggestion(name: object, known: Iterable[str]) -> str:
    """What to write in place of an unknown name."""
    choices = {each.lower()[:80]: each for each in islice(known, 1000)}
    # The names of types all begin alike, so they must be closer.
    if near := difflib.get_close_matches(str(name).lower()[:80], paced(choices), 1, 0.85 if "::" in str(name) else 0.7):
        return f"did you mean {brief(choices[near[0]])}?"
    if not choices:
        return "there are none"
    listed = ", ".join(map(brief, sorted(choices.values())[:25]))
    return f"choose from {listed}{', ...' if len(choices) > 25 else ''}"


def unknown(what: str, name: object, known: Iterable[str], *path: Any) -> BadName:
    return BadName(f"unknown {what} {brief(name)}; {suggestion(name, known)}", *path)


def as_map(value: object, *path: Any, keys: Collection[str] | None = None, what: str = "key") -> dict[str, Any]:
    """A map that has no other than these keys. None counts as an empty one."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise BadProperty(f"expected a map (`key: value`), but this is {kind_of(value)}", *path)
    if keys is not None:
        for key in value:
            if key not in keys:
                raise unknown(what, key, keys, *path, key)
    return value


def as_list(value: object, *path: Any) -> list[Any]:
    """None counts as an empty list."""
    if value is not None and not isinstance(value, list):
        raise BadProperty(f"expected a list (`[a, b]`), but this is {kind_of(value)}", *path)
    return value or []


def as_text(value: object, *path: Any) -> str:
    if not isinstance(value, str):
        raise BadProperty(f"expected a string, but this is {kind_of(value)}", *path)
    return value


def prefixed(error: BadProperty, *keys: Any) -> BadProperty:
    error.path = (*keys, *error.path)
    return error
