"""Makes texts fit for the columns that are not sealed. It needs no template, so it also works during a deletion."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.hot.secrets import WITHHELD, can_search
from scheduler.stacks.state import Node

REASON_CHARS_MAX: Final = 1000
DESCRIPTION_CHARS_MAX: Final = 4000


def plain(text: str) -> str:
    """One short line without control characters."""
    return "".join(each if each.isprintable() else " " for each in text[:REASON_CHARS_MAX])


def description_of(text: str) -> str:
    """A template's description, for lists of stacks."""
    return "\n".join(map(plain, text[:DESCRIPTION_CHARS_MAX].split("\n")))


def without_secrets(text: str, properties: Values, secret: Iterable[str]) -> str:
    values = [properties.get(name) for name in secret]
    if not text or not can_search(text, values):
        return text and WITHHELD
    for each in sorted(set(_strings(values, len(text))), key=len, reverse=True):
        text = text.replace(each, MASK)
    return text


def shown_id(node: Node) -> str:
    """The physical id. That of a key pair or bucket is its name, which may come from a hidden parameter."""
    state = node.state
    return (
        MASK
        if any(state.properties.get(name) == state.physical_id for name in state.secret)
        else plain(state.physical_id)
    )


def _strings(value: object, chars_max: int) -> Iterator[str]:
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _strings(each, chars_max)
    elif isinstance(value, str) and len(value) > 2:
        # Errors quote values, and cut long ones short.
        yield value[:20]
        if len(value) <= chars_max:
            yield from (value, repr(value)[1:-1])
