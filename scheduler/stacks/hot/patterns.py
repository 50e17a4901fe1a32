"""Matches `allowed_pattern` with bounded work.

Problem: `re` backtracks and can't be interrupted, so `(a+)+b` on forty characters would stop the controller for hours.

Idea: `re` parses the pattern and tests single characters. We follow the set of all positions that a part can end at, so
nothing is tried twice, and each step pays the meter.

Rejected: RE2, which lacks the lookaheads of password rules; `regex` with a timeout, whose verdict depends on load.
"""

from __future__ import annotations

import importlib
import re
from typing import Any, Final

from scheduler.stacks.hot.errors import TooLarge
from scheduler.stacks.hot.limits import DEPTH_MAX, NODE_BYTES, PARSED_BYTES_MAX, Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty

# These have no public names since Python 3.11.
_parser: Final = importlib.import_module("re._parser")
_compiler: Final = importlib.import_module("re._compiler")
PATTERN_LENGTH_MAX: Final = 4096
_Parts = list[tuple[Any, ...]]


class Pattern:
    """A Python regular expression that is matched without backtracking. Raises BadProperty if it can't be used."""

    def __init__(self, text: str, meter: Meter) -> None:
        if len(text) > PATTERN_LENGTH_MAX:
            raise BadProperty(f"a pattern can have {PATTERN_LENGTH_MAX:,} characters; shorten it")
        meter.spend(len(text) * NODE_BYTES * 4)
        self._text = text
        try:
            parsed = _parser.parse(text)
            self._parts = _prepare(parsed, parsed.state.flags, meter, 0)
        except (re.error, OverflowError, RecursionError, ValueError) as error:
            raise BadProperty(f"this pattern can't be used: {error}") from None

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the text, because the compiled parts have none."""
        return _unpickled, (self._text,)

    def matches(self, text: str, meter: Meter) -> bool:
        """Whether the pattern matches the whole text. Raises TooLarge if that takes too long."""
        try:
            return len(text) in _end_positions(self._parts, {0}, text, meter)
        except TooLarge:
            raise TooLarge("allowed_pattern takes too long on this value; simplify the pattern") from None

    def occurs_in(self, text: str, meter: Meter) -> bool:
        """Whether it matches any part of the text. Raises TooLarge."""
        return bool(_end_positions(self._parts, set(range(len(text) + 1)), text, meter))


def _unpickled(text: str) -> Pattern:
    """Compile a pickled pattern again."""
    return Pattern(text, Meter(PARSED_BYTES_MAX))


def _prepare(parsed: Any, flags: int, meter: Meter, depth: int) -> _Parts:
    """Turn the parse tree of `re` into parts for `_end_positions`. Raises ValueError for what is not supported."""
    if depth > DEPTH_MAX:
        raise ValueError(f"it is nested more than {DEPTH_MAX} deep")
    parts: _Parts = []
    for code, value in paced(parsed):
        match str(code):
            case "SUBPATTERN":
                _, added_flags, removed_flags, inner = value
                parts += _prepare(inner, (flags | added_flags) & ~removed_flags, meter, depth + 1)
            case "BRANCH":
                _, branches = value
                parts.append(("any", [_prepare(each, flags, meter, depth + 1) for each in branches]))
            case "MAX_REPEAT" | "MIN_REPEAT":
                least, most, inner = value
                parts.append(("repeat", _prepare(inner, flags, meter, depth + 1), least, most))
            case "ASSERT" | "ASSERT_NOT" as name:
                direction, inner = value
                back, widest = inner.getwidth() if direction < 0 else (0, 0)
                if back != widest:
                    raise ValueError("a lookbehind must have a fixed width")
                parts.append(("look", _prepare(inner, flags, meter, depth + 1), back, name == "ASSERT"))
            case "LITERAL" | "NOT_LITERAL" | "ANY" | "IN" | "AT" | "FAILURE" as name:
                if name == "IN":  # the compiler visits each character of a range
                    ranges = [each for kind, each in value if str(kind) == "RANGE"]
                    meter.spend(sum(min(last - first, 1 << 16) * 4 for first, last in ranges))
                single = _parser.SubPattern(_parser.State(), [(code, value)])
                parts.append(("one", _compiler.compile(single, flags)))
            case _:
                raise ValueError("write it without backreferences, atomic groups and possessive repeats")
    return parts


def _end_positions(parts: _Parts, starts: set[int], text: str, meter: Meter) -> set[int]:
    """Return every position in the text at which a match of `parts` can end, if it begins at one of `starts`."""
    meter.spend(NODE_BYTES + len(starts))
    for part in parts:
        if not starts:
            break
        meter.spend(NODE_BYTES * len(starts))
        match part:
            case "one", compiled:
                starts = {found.end() for at in starts if (found := compiled.match(text, at))}
            case "any", branches:
                starts = {at for each in branches for at in _end_positions(each, starts, text, meter)}
            case "look", inner, back, wanted:
                starts = {
                    at
                    for at in starts
                    if bool(at >= back and _end_positions(inner, {at - back}, text, meter)) == wanted
                }
            case "repeat", inner, least, most:
                count = 0
                reached = set[int]()
                while starts and count <= most:
                    if count >= least:
                        reached |= starts
                    count = count + 1
                    starts = _end_positions(inner, starts, text, meter) - reached
                starts = reached
    return starts
