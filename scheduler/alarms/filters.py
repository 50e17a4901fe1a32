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
    """Return the result of the comparison with this name, such as `gt`. It is False if the values have no order."""
    try:
        return bool(getattr(operator, name)(left, right))
    except TypeError:
        return False


def parse_filter(
    text: str, fields: tuple[str, ...], convert: Callable[[str, Any], Any] = lambda _, value: value
) -> Filter:
    """Compile a filter's JSON text into a test of items. An empty filter matches everything. Raises RequestError.

    fields    those that it may use; `a.*` stands for all names that begin with `a.`
    convert   takes a field and a value of the filter, and gives the value as the items have it
    """
    if len(text) > CHARACTERS_MAX:
        raise RequestError(f"a query has at most {CHARACTERS_MAX} characters")
    try:
        tree = orjson.loads(text or "{}")
    except orjson.JSONDecodeError:
        raise RequestError(f"the query is not JSON; {_FORM}") from None
    if tree == {}:
        return lambda _: True
    return _Compiler(fields, convert).term(tree)


class _Compiler:
    """Compiles the terms of one filter, and counts them against the limits."""

    def __init__(self, fields: tuple[str, ...], convert: Callable[[str, Any], Any]) -> None:
        self._fields = fields
        self._convert = convert
        self._term_count = 0
        self._like_characters = 0

    def term(self, node: object) -> Filter:
        """Compile `not`, `and` or `or` with the terms below it, or one comparison. Raises RequestError."""
        self._term_count += 1
        if self._term_count > TERMS_MAX:
            raise RequestError(f"a query has at most {TERMS_MAX} terms; use `in` for a list of values")
        word, operand = _only_item(node)
        word = word.lower()
        if word == "not":
            inner = self.term(operand)
            return lambda item: not inner(item)
        if word in ("and", "or") and isinstance(operand, list) and operand:
            parts = [self.term(each) for each in operand]
            combine = all if word == "and" else any
            return lambda item: combine(part(item) for part in parts)
        return self._comparison(word, operand)

    def _comparison(self, word: str, operand: object) -> Filter:
        """Compile `{word: {field: value}}`, if the field is allowed. Raises RequestError."""
        field, value = _only_item(operand)
        family = f"{field.partition('.')[0]}.*"
        if field not in self._fields and family not in self._fields:
            raise RequestError(f"a query can't use the field {short(field)!r}; there are {', '.join(self._fields)}")
        if isinstance(value, list):
            value = [self._convert(field, each) for each in value]
        else:
            value = self._convert(field, value)
        if word == "like":
            self._like_characters += len(str(value))
            if self._like_characters > LIKE_CHARACTERS_MAX:
                raise RequestError(f"a query's patterns have at most {LIKE_CHARACTERS_MAX} characters; shorten them")
        return _condition(_NAMES.get(word, word), field, value)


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
    """Return the key and the value of a JSON object with exactly one key. Raises RequestError for anything else."""
    if not isinstance(node, dict) or len(node) != 1:
        raise RequestError(f"the query is malformed; {_FORM}")
    return next(iter(node.items()))


def _condition(word: str, field: str, value: Any) -> Filter:
    """Return the test of an item's field against a value, by `in`, `like` or one of COMPARISONS. Raises RequestError."""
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
