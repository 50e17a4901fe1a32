"""Mistakes in templates, and the words for them.

A mistake is raised as a `BadProperty`, which has a path but no file. `Document.error` turns it into a `TemplateError`
with the file and line, which is what users see. The subclasses of `BadProperty` let callers decide whether a mistake
counts in a branch that may never be used, and whether the search for further mistakes can go on.
"""

from __future__ import annotations

import difflib
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Any, Final

from ringstead_common.control_characters import remove_unprintable
from ringstead_common.syntax_errors import odd_character
from scheduler.errors import RequestError
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty

Path = tuple[Any, ...]
"""Keys and indexes that lead into a document."""
_SEARCHED_CHARS_MAX: Final = 1000


class TemplateError(RequestError):
    """The user's: a mistake in a stack's source. The whole reads `FILE:LINE: PATH: PROBLEM HINT`.

    keys    the path, unshortened and unmasked
    cause   what was found at that place, if the place is in a document
    """

    cause: BadProperty | None = None

    def __init__(self, problem: str, file: str = "", line: int = 0, path: Path = (), hint: str = "") -> None:
        self.problem = problem
        self.file = file
        self.line = line
        self.path = ".".join(map(brief, path))
        self.keys = path
        place = f"{file}:{line}" if line else file
        parts = (place, self.path, f"{problem} {hint}".strip())
        super().__init__(": ".join(filter(None, parts)))


class BadName(BadProperty):
    """The template's: a name that does not exist, which no value of a parameter can mend."""

    hint = ""


class UnknownName(BadName):
    """The template's: a name that is none of those allowed in its place. `meant` is a very similar one, or empty."""

    name = ""
    meant = ""


class BadCall(BadName):
    """The template's: a function that its version lacks, or `get_attr` of nothing. Heat refuses it in an output too."""


class LeftOut(BadProperty):
    """The template's: it uses a resource that its stack does not have, or not yet."""


class MissingProperty(BadProperty):
    """The template's: the map at `path` lacks the required key `name`."""

    name = ""


class TooLarge(BadProperty):
    """The template's: it exceeds one of the limits."""


def brief(value: object) -> str:
    """Return a name or value as text for a message: at most 120 characters of it, and on one line."""
    text = str(value)
    if len(text) > 120:
        text = f"{text[:117]}..."
    if text and text.isprintable():
        return text
    return repr(text)


def kind_of(value: object) -> str:
    """Name the type of a value for a message, such as `a map`."""
    kinds = {dict: "a map", list: "a list", str: "a string", bool: "a boolean", int: "a number", float: "a number"}
    return "empty" if value is None else kinds.get(type(value), "a value of another resource")


def character_advice(text: str, *, only_invisible: bool = False) -> str:
    """Say what to do about the first character that is invisible or looks like another. Empty if there is none."""
    for character in text[:_SEARCHED_CHARS_MAX]:
        is_harmless = character in "\t\r\n" or (only_invisible and character.isprintable())
        if not is_harmless and (advice := odd_character(character)):
            return advice
    return ""


def described(value: object) -> str:
    """Name the kind of a value that was not expected. A string may be one only because of an odd character."""
    advice = character_advice(value) if isinstance(value, str) else ""
    return f"{kind_of(value)}; {advice}" if advice else kind_of(value)


def nearest(name: object, known: Iterable[str]) -> str:
    """Return the known name that was probably meant, or an empty string."""
    choices = {each.lower()[:80]: each for each in islice(known, 1000)}
    cutoff = 0.85 if "::" in str(name) else 0.7  # the names of types all begin alike
    written = remove_unprintable(str(name)[:_SEARCHED_CHARS_MAX]).lower()[:80]
    near = difflib.get_close_matches(written, paced(choices), 1, cutoff)
    return choices[near[0]] if near else ""


def suggestion(name: object, known: Iterable[str]) -> str:
    """Say what to write in place of an unknown name."""
    choices = list(islice(known, 1000))
    return _advice(name, nearest(name, choices), choices)


def correction(name: object, known: Iterable[str]) -> str:
    """Say how to correct a misspelt name. Empty if it has no odd character and is like none of those known."""
    return _correction(name, nearest(name, known))


def _correction(name: object, meant: str) -> str:
    """Say how to turn `name` into `meant`, which may be empty. Empty if there is nothing to say."""
    if advice := character_advice(str(name)):
        return advice
    if advice := character_advice(meant):
        return f"{advice} in {brief(meant)}"
    return f"did you mean {brief(meant)}?" if meant else ""


def _advice(name: object, meant: str, choices: list[str]) -> str:
    """Say what to write in place of `name`: a correction if there is one, else a list of the choices."""
    if advice := _correction(name, meant):
        return advice
    if not choices:
        return "there are none"
    listed = ", ".join(map(brief, sorted(choices)[:25]))
    if len(choices) > 25:
        listed += ", ..."
    return f"choose from {listed}"


def unknown(what: str, name: object, known: Iterable[str], *path: Any, problem: str = "") -> UnknownName:
    """Make the error for a name that is not among those known. `problem` replaces the words before the advice."""
    choices = list(islice(known, 1000))
    meant = nearest(name, choices)
    problem = problem or f"unknown {what} {brief(name)}"
    error = UnknownName(f"{problem}; {_advice(name, meant, choices)}", *path)
    error.name = str(name)
    error.meant = meant
    return error


def as_map(value: object, *path: Any, keys: Collection[str] | None = None, what: str = "key") -> dict[str, Any]:
    """Return the value, which must be a map with no other than these `keys`. None counts as an empty map.

    Raises BadProperty at `path`. Its message calls a key `what`.
    """
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise BadProperty(f"expected a map (`key: value`), but this is {described(value)}", *path)
    if keys is not None:
        for key in value:
            if key not in keys:
                raise unknown(what, key, keys, *path, key)
    return value


def as_list(value: object, *path: Any) -> list[Any]:
    """Return the value, which must be a list. None counts as an empty list. Raises BadProperty at `path`."""
    if value is not None and not isinstance(value, list):
        raise BadProperty(f"expected a list (`[a, b]`), but this is {described(value)}", *path)
    return value or []


def as_text(value: object, *path: Any) -> str:
    """Return the value, which must be a string. Raises BadProperty at `path`."""
    if not isinstance(value, str):
        raise BadProperty(f"expected a string, but this is {kind_of(value)}", *path)
    return value


def prefixed(error: BadProperty, *keys: Any) -> BadProperty:
    """Put keys before the path of an error, and return the same error."""
    error.path = (*keys, *error.path)
    return error
