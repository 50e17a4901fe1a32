"""Checks a source, and reports all of its mistakes at once.

Problem: checking stops at the first mistake, because what follows would rest on wrong values.

Idea: hide that mistake (`patches.py`), and check again. A correct source is checked once, and the code that the engine
shares has only one way to fail. Rejected: going on within one pass, for which each step would need a state for "wrong".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringstead_common.messages import MESSAGE_CHARS_MAX
from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.definition import Identity, S
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.library import Library
from scheduler.stacks.hot.limits import MIB
from scheduler.stacks.hot.patches import Patches
from scheduler.stacks.hot.scope import Scope, bind_library
from scheduler.stacks.hot.validation import Lookup, validate

CHECKS_MAX: Final = 40
SEARCH_BYTES_MAX: Final = 16 * MIB
"""Once the checks have cost this much by the meter, no further one begins."""
_THERE_MAY_BE_MORE: Final = "there may be more mistakes; correct these, and try again"


def checked(
    source: StackSource, types: Mapping[str, S], identity: Identity | None = None, *, need_values: bool = True
) -> tuple[Scope[S], list[Lookup]]:
    """Bind and validate a source. Return its top stack, and the names that must still be looked up in the cloud.

    Raises TemplateError, whose message has a line for each mistake.
    """
    patches = Patches()
    found: list[TemplateError] = []
    spent_bytes = 0
    for _ in range(CHECKS_MAX):
        library = Library(source, types, need_values=need_values, patches=patches)
        try:
            scope = bind_library(library, identity)
            lookups = validate(scope)
        except TemplateError as error:
            if patches.is_new(error):
                found.append(error)
            spent_bytes += library.size_bytes
            if spent_bytes > SEARCH_BYTES_MAX or not patches.hide(error):
                break
        else:
            if found:
                raise _together(found, is_complete=True)
            return scope, lookups
    raise _together(found, is_complete=False)


def _together(found: list[TemplateError], *, is_complete: bool) -> TemplateError:
    """Join as many mistakes as one message has room for, in the order of their lines."""
    if len(found) == 1:
        return found[0]
    files = list(dict.fromkeys(each.file for each in found))
    found = sorted(found, key=lambda each: (files.index(each.file), each.line))
    lines: list[str] = []
    room_chars = MESSAGE_CHARS_MAX - len(_THERE_MAY_BE_MORE)
    for each in found:
        room_chars -= len(str(each)) + 1
        if room_chars < 0 and lines:
            break
        lines.append(str(each))
    if len(lines) < len(found):
        left_count = len(found) - len(lines)
        lines.append(f"and {left_count} more" if is_complete else f"and at least {left_count} more")
    elif not is_complete:
        lines.append(_THERE_MAY_BE_MORE)
    return TemplateError("\n".join(lines))
