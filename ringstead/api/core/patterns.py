"""Regular expressions and wildcards in the filters of lists. Their work is bounded.

Most patterns are pieces of a fixed width between `.*`. `re` finds one piece after the other, without backtracking. The
others go to the slower matcher of templates, with one allowance for the whole list.

Only a pattern whose cost is known to be small is matched in the loop. Any other goes to a worker process.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from fnmatch import translate
from typing import Final

import trio

from ringstead.api.core.fields import Fields
from scheduler.parsing.parser_pool import run_parser
from scheduler.stacks.hot.errors import TooLarge
from scheduler.stacks.hot.limits import MIB, Meter
from scheduler.stacks.hot.patterns import Pattern
from scheduler.stacks.hot.schema import BadProperty

PATTERN_CHARACTERS_MAX: Final = 1024
WORK_BYTES_MAX: Final = 64 * MIB
"""A million steps, or about half a second."""
_FIXED: Final = r"\\[\WdDsSwW]|[^\\*+?{|()\[]"
_TOKEN: Final = re.compile(rf"\.\*|{_FIXED}")
_WILDCARD: Final = re.compile(r"[*?\[]")
_STEPS_IN_LOOP_MAX: Final = 10_000_000
"""Comparisons of two characters, at a few nanoseconds each."""
_STEPS_PER_TEXT: Final = 50
_POSIX_CLASS: Final = re.compile(r"\[:\w+:\]|\[\[:[<>]")


async def matching_texts(query: Fields, name: str, texts: Iterable[str], project: str) -> set[str]:
    """The texts that the filter `name` matches in any part, or equals: `c++` finds itself. Raises ApiError."""
    expression, distinct = query.text(name, chars_max=PATTERN_CHARACTERS_MAX), set(texts)
    equal = distinct & {expression}
    await trio.lowlevel.checkpoint()  # a request can have many filters
    try:
        if "".join(_TOKEN.findall(expression)) == expression and _is_cheap(len(expression), distinct):
            return equal | _searched(expression, distinct)
        return equal | await run_parser(_searched, expression, distinct, project=project, what=f"the filter {name}")
    except TooLarge:
        raise query.wrong(name, "takes too long as a regular expression; simplify it, or add other filters") from None
    except BadProperty as error:
        if equal:
            return equal
        raise query.wrong(name, f"is a regular expression, and {error}") from None


async def matching_globs(globs: Sequence[str], texts: set[str], project: str) -> set[str]:
    """The texts that one of these patterns of `fnmatch` matches as a whole."""
    wild = [glob for glob in globs if _WILDCARD.search(glob)]
    equal = texts.intersection(globs).difference(wild)
    await trio.lowlevel.checkpoint()
    if _is_cheap(sum(map(len, wild)), texts):
        return equal | _globbed(wild, texts)
    return equal | await run_parser(_globbed, wild, texts, project=project, what="the filter")


def _is_cheap(pattern_length: int, texts: set[str]) -> bool:
    """Tell whether patterns without backtracking can be compiled and matched in some tens of milliseconds."""
    step_count = pattern_length * (sum(map(len, texts)) + _STEPS_PER_TEXT * len(texts))
    return pattern_length <= PATTERN_CHARACTERS_MAX and step_count <= _STEPS_IN_LOOP_MAX


def _globbed(globs: Sequence[str], texts: set[str]) -> set[str]:
    return {text for glob in globs for text in filter(re.compile(translate(glob)).match, texts)}


def _searched(expression: str, texts: set[str]) -> set[str]:
    return set(filter(_search(expression), texts))


def _search(expression: str) -> Callable[[str], bool]:
    if _POSIX_CLASS.search(expression):  # `re` would take it for a set of letters
        raise BadProperty("POSIX classes are not supported; write [0-9] for [[:digit:]]")
    tokens = _TOKEN.findall(expression)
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
