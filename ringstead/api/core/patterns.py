"""Regular expressions in the filters of lists. They match any part of a text, and their work is bounded.

Most patterns are pieces of a fixed width between `.*`. `re` finds one piece after the other, without backtracking. The
others go to the slower matcher of templates, with one allowance for the whole list.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

from ringstead.api.core.fields import Fields
from scheduler.stacks.hot.errors import TooLarge
from scheduler.stacks.hot.limits import MIB, Meter
from scheduler.stacks.hot.patterns import Pattern
from scheduler.stacks.hot.schema import BadProperty

PATTERN_CHARACTERS_MAX: Final = 1024
WORK_BYTES_MAX: Final = 64 * MIB
"""A million steps, or about half a second."""
_FIXED: Final = r"\\[\WdDsSwW]|[^\\*+?{|()\[]"
_POSIX_CLASS: Final = re.compile(r"\[:\w+:\]|\[\[:[<>]")


def matching_texts(query: Fields, name: str, texts: Iterable[str]) -> set[str]:
    """The texts that the filter `name` matches or equals. Clients send names as they are, so `c++` finds itself."""
    expression, distinct = query.text(name, chars_max=PATTERN_CHARACTERS_MAX), set(texts)
    equal = distinct & {expression}
    try:
        return equal.union(filter(_search(expression), distinct))
    except TooLarge:
        raise query.wrong(name, "takes too long as a regular expression; simplify it, or add other filters") from None
    except BadProperty as error:
        if equal:
            return equal
        raise query.wrong(name, f"is a regular expression, and {error}") from None


def _search(expression: str) -> Callable[[str], bool]:
    if _POSIX_CLASS.search(expression):  # `re` would take it for a set of letters
        raise BadProperty("POSIX classes are not supported; write [0-9] for [[:digit:]]")
    tokens = re.findall(rf"\.\*|{_FIXED}", expression)
    if "".join(tokens) != expression:
        meter = Meter(WORK_BYTES_MAX)
        pattern = Pattern(expression, meter)
        return lambda text: pattern.occurs_in(text, meter)
    sources = [""]
    for token in tokens:
        sources[-1:] = [sources[-1], ""] if token == ".*" else [sources[-1] + token]
    pieces = [re.compile(source) for source in sources if source]

    def occurs_in(text: str) -> bool:
        at = 0
        for piece in pieces:
            if (found := piece.search(text, at)) is None:
                return False
            at = found.end()
        return True

    return occurs_in
