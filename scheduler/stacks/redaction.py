"""Makes texts fit for the columns that are not sealed. It needs no template, so it also works during a deletion."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from ringstead_common.control_characters import replace_unprintable
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.hot.secrets import WITHHELD, can_search
from scheduler.stacks.state import Node

REASON_CHARS_MAX: Final = 1000
DESCRIPTION_CHARS_MAX: Final = 4000


def plain(text: str) -> str:
    """Return the text as one line of at most `REASON_CHARS_MAX`, with spaces in place of unprintable characters."""
    return replace_unprintable(text[:REASON_CHARS_MAX], " ")


def description_of(text: str) -> str:
    """Return a template's description for lists of stacks: cut short, and printable apart from its line breaks."""
    return "\n".join(map(plain, text[:DESCRIPTION_CHARS_MAX].split("\n")))


def without_secrets(text: str, properties: Values, secret: Iterable[str]) -> str:
    """Return the text with a mask in place of the values of the `secret` properties.

    If they are too large to search for, the whole text is withheld.
    """
    if not text:
        return text
    values = [properties.get(name) for name in secret]
    if not can_search(text, values):
        return WITHHELD
    for each in sorted(set(_strings(values, len(text))), key=len, reverse=True):
        text = text.replace(each, MASK)
    return text


def shown_id(node: Node) -> str:
    """Return a resource's physical id for users, or a mask if it is a secret.

    That of a key pair or bucket is its name, which may come from a hidden parameter.
    """
    state = node.state
    is_secret = any(state.properties.get(name) == state.physical_id for name in state.secret)
    return MASK if is_secret else plain(state.physical_id)


def _strings(value: object, chars_max: int) -> Iterator[str]:
    """Yield each form in which a text of `chars_max` characters could quote the strings inside a value."""
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        for each in items:
            yield from _strings(each, chars_max)
    elif isinstance(value, str) and len(value) > 2:
        # Errors quote values, and cut long ones short.
        yield value[:20]
        if len(value) <= chars_max:
            yield from (value, repr(value)[1:-1])
