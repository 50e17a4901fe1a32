"""Policy variables: `home/${aws:username}/*` with a request's values put in.

A value is always literal: a tag `*` matches only an asterisk. In patterns, the wildcards of a value are replaced by
two lone surrogates, which no policy can contain, and `Patterns` turns them back.

Source: "IAM policy elements: Variables and tags" in the IAM User Guide.

Invariant: pure. A text with a variable that has neither a value nor a default matches nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

Value: TypeAlias = str | tuple[str, ...] | None
"""What a request has of a condition key: one value, several, or none."""

_VARIABLE: Final = re.compile(r"\$\{([*?$]|[^${},']+)(?:, *'([^'{}]*)')?\}")
_CHARACTERS: Final = ("*", "?", "$")
_QUOTE: Final = str.maketrans("*?", "\ud800\ud801")
UNQUOTE: Final = str.maketrans("\ud800\ud801", "*?")


def variables_in(text: str) -> list[str]:
    """The condition keys that a text uses, as it spells them. Raises ValueError."""
    if "${" in _VARIABLE.sub("-", text):
        raise ValueError("a policy variable is written ${KEY} or ${KEY, 'default'}")
    return [found[1] for found in _VARIABLE.finditer(text) if found[1] not in _CHARACTERS]


def as_wildcards(text: str) -> str:
    """A pattern that matches all that this text can become."""
    return _VARIABLE.sub("*", text)


def fill(texts: Iterable[str], values: Mapping[str, Value], *, patterns: bool) -> list[str]:
    """The texts with values in place of variables, without those that lack a value."""

    def value_of(found: re.Match[str]) -> str:
        value = found[1] if found[1] in _CHARACTERS else values[found[1]]
        if value is None:
            value = found[2]
        if not isinstance(value, str):
            raise LookupError(found[1])
        return value.translate(_QUOTE) if patterns else value

    filled = []
    for text in texts:
        try:
            filled.append(_VARIABLE.sub(value_of, text))
        except LookupError:
            continue
    return filled
