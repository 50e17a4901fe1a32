"""The filters of Gnocchi and Aodh, such as `{"and": [{"=": {"name": "web"}}, ...]}`, as predicates.

Invariants: a filter that compiles raises nothing when it is applied. Its size and depth are bounded.
"""

from __future__ import annotations

import fnmatch
import operator
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

import orjson

from ringstead_common.messages import short
from scheduler.errors import RequestError

T = TypeVar("T")
Filter = Callable[[Mapping[str, Any]], bool]

CHARACTERS_MAX: Final = 8192
TERMS_MAX: Final = 64
"""Bounds the depth too. One term with `in` takes a list of any length."""
LIKE_CHARACTERS_MAX: Final = 512
"""In all patterns together. Matching takes a pattern's length times the text's."""
_ITEMS_PER_PAUSE: Final = 200
"""The costliest filter takes about 0.2 ms for an item."""
COMPARISONS: Final = {"gt": ">", "lt": "<", "ge": ">=", "le": "<=", "eq": "=", "ne": "!="}
_NAMES: Final = {sign: name for name, sign in COMPARISONS.items()} | {"==": "eq"}
_LIKE_AS_GLOB: Final = str.maketrans({"%": "*", "_": "?", "*": "[*]", "?": "[?]", "[": "[[]"})
_FORM: Final = 'write it like {"=": {"FIELD": "VALUE"}}, or {"and": [...]} for several'


def compare(name: str, left: object, right: object) -> bool:
    """Apply one of COMPARISONS. False if the values have no order."""
    try:
        return bool(getattr(operator, name)(left, right))
    except TypeError:
        return False


def parse_filter(
    text: str, fields: tuple[str, ...], convert: Callable[[str, Any], Any] = lambda _, value: value
) -> Filter:
    """An empty filter matches everything. Raises RequestError.

    fields    `a.*` stands for all names that begin with `a.`
    convert   takes a field and a value of the filter, and gives the value as the items have it
    """
    if len(text) > CHARACTERS_MAX:
        raise RequestError(f"a query has at most {CHARACTERS_MAX} characters")
    try:
        tree = orjson.loads(text or "{}")
    except orjson.JSONDecodeError:
        raise RequestError(f"the query is not JSON; {_FORM}") from None
    term_count = like_length = 0

    def term(node: object) -> Filter:
        nonlocal term_count, like_length
        if (term_count := term_count + 1) > TERMS_MAX:
            raise RequestError(f"a query has at most {TERMS_MAX} terms; use `in` for a list of values")
        word, operand = _only_item(node)
        word = word.lower()
        if word == "not":
            inner = term(operand)
            return lambda item: not inner(item)
        if word in ("and", "or") and isinstance(operand, list) and operand:
            parts, combine = [term(each) for each in operand], all if word == "and" else any
            return lambda item: combine(part(item) for part in parts)
        field, value = _only_item(operand)
        if field not in fields and f"{field.partition('.')[0]}.*" not in fields:
            raise RequestError(f"a query can't use the field {short(field)!r}; there are {', '.join(fields)}")
        value = [convert(field, each) for each in value] if isinstance(value, list) else convert(field, value)
        if word == "like" and (like_length := like_length + len(str(value))) > LIKE_CHARACTERS_MAX:
            raise RequestError(f"a query's patterns have at most {LIKE_CHARACTERS_MAX} characters; shorten them")
        return _condition(_NAMES.get(word, word), field, value)

    return (lambda _: True) if tree == {} else term(tree)


async def passing(test: Callable[[T], bool], items: Iterable[T]) -> list[T]:
    """Return the items that pass a test made of a filter. Other tasks run meanwhile."""
    import trio  # the command line uses this module too, and must start quickly

    found = []
    for count, item in enumerate(items, 1):
        if test(item):
            found.append(item)
        if count % _ITEMS_PER_PAUSE == 0:
            await trio.lowlevel.checkpoint()
    return found


def _only_item(node: object) -> tuple[str, Any]:
    if not isinstance(node, dict) or len(node) != 1:
        raise RequestError(f"the query is malformed; {_FORM}")
    return next(iter(node.items()))


def _condition(word: str, field: str, value: Any) -> Filter:
    if word == "in" and isinstance(value, list):
        return lambda item: item.get(field) in value
    if word == "like" and isinstance(value, str):
        # Not fnmatchcase, which would keep 32,768 of the clients' patterns.
        pattern = re.compile(fnmatch.translate(value.translate(_LIKE_AS_GLOB)))
        return lambda item: isinstance(item.get(field), str) and bool(pattern.match(item[field]))
    if word not in COMPARISONS or isinstance(value, list | dict):
        raise RequestError(
            f"the query can't apply {short(word)!r} here; use {', '.join(COMPARISONS.values())} or like with one "
            "value, or in with a list"
        )
    return lambda item: compare(word, item.get(field), value)
