"""The functions whose result follows from their evaluated arguments alone.

Invariants:
- A function pays the meter before it builds something larger than its arguments.
- It changes no argument, and its errors quote no value.
- With an `Unknown` in its arguments it returns what is certain, or raises `Undecided`.

Each takes the arguments of its newest version in all versions: that accepts more than Heat, with the same results.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import math
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlencode, urlunsplit

from scheduler.stacks.hot.document import parse_json
from scheduler.stacks.hot.errors import as_map, brief, kind_of, unknown
from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.properties import to_integer
from scheduler.stacks.hot.schema import BadProperty, Unknown, first_unknown
from scheduler.stacks.hot.sizes import comparison_key
from scheduler.stacks.hot.versions import mistaken_call
from scheduler.stacks.hot.yaql.interpreter import check_names, evaluate
from scheduler.stacks.hot.yaql.syntax import parse

T = TypeVar("T")

_DIGESTS: Final = sorted(name for name in hashlib.algorithms_guaranteed if not name.startswith("shake"))
_SEARCH_SPEEDUP: Final = 16
"""Searching a text costs this much less than building it."""


class Undecided(Exception):
    """Nobody's: the result depends on an `Unknown`."""

    def __init__(self, cause: Unknown) -> None:
        self.result = Unknown(cause.resource)


class BadArguments(BadProperty):
    """The template's: a function got arguments that it can't take. The evaluator adds how to call the function."""


def known(value: T) -> T:
    """Return the value. Raises Undecided if it has an `Unknown` at any depth."""
    if cause := first_unknown(value):
        raise Undecided(cause)
    return value


def expect(kind: type[T], value: object) -> T:
    """Return an argument that must be of this type. None gives the type's empty value.

    Raises Undecided for an `Unknown`, and BadProperty for any other type.
    """
    if isinstance(value, kind):
        return value
    if isinstance(value, Unknown):
        raise Undecided(value)
    if value is None:
        return kind()
    if mistake := mistaken_call(value):
        raise BadProperty(mistake)
    raise BadArguments(f"got {kind_of(value)} in place of {kind_of(kind())}")


def positional(arguments: object, least: int, most: float = math.inf) -> list[Any]:
    """Return a function's arguments, which must be a list of `least` to `most` items. Raises BadArguments."""
    found = expect(list, arguments)
    if len(found) < least:
        raise BadArguments("got too few arguments")
    if len(found) > most:
        raise BadArguments("got too many arguments")
    return found


def _named(arguments: object, *required: str, optional: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return a function's arguments, which must be a map of the required keys and any optional ones. Raises BadProperty."""
    found = as_map(expect(dict, arguments), keys=required + optional, what="argument")
    for name in required:
        if name not in found:
            raise BadArguments(f"lacks {name}")
    return found


def _text(value: object) -> str:
    """Return a value as it is put into a string: JSON for a map or list, and nothing for null."""
    if isinstance(known(value), dict | list):
        return json.dumps(value, sort_keys=True)
    return "" if value is None else str(value)


def _list_join(arguments: Any, meter: Meter) -> str:
    """Evaluate `list_join`: join the items of one or more lists with a separator."""
    separator, *lists = positional(arguments, 2)
    separator = expect(str, separator)
    items = []
    for each in lists:
        items += [_text(item) for item in expect(list, each or None)]
    meter.spend(len(separator) * len(items))
    return separator.join(items)


def _str_replace(arguments: Any, meter: Meter, *, must_occur: bool = False, must_be_set: bool = False) -> str:
    """Evaluate `str_replace`: replace the placeholders of `params` in the text `template`.

    Longer placeholders come first, and what was put in is not searched again. `must_occur` refuses a placeholder that
    the text lacks, and `must_be_set` one with an empty value.
    """
    named = _named(arguments, "template", "params")
    values = expect(dict, named["params"])
    template = expect(str, named["template"])
    pieces = [template]  # text and placeholders alternate
    for name in sorted(values, key=lambda each: (-len(each), each)):
        if not name:
            raise BadArguments("got an empty placeholder")
        count = sum(piece.count(name) for piece in pieces[::2])
        meter.spend(len(template) // _SEARCH_SPEEDUP + len(pieces) * 4 + count * NODE_BYTES)
        if must_occur and not count:
            raise BadProperty(f"the template has no {brief(name)}; remove it from params", "params", name)
        if must_be_set and values[name] in (None, "", [], {}):
            raise BadProperty(f"{brief(name)} is empty; give it a value, or use str_replace", "params", name)
        if count:
            pieces = _split_pieces(pieces, name)
    texts = {name: _text(values[name]) for name in dict.fromkeys(pieces[1::2])}
    pieces[1::2] = [texts[name] for name in pieces[1::2]]
    meter.spend(sum(map(len, pieces[1::2])))
    return "".join(pieces)


def _split_pieces(pieces: list[str], name: str) -> list[str]:
    """Split the texts of `pieces` at a placeholder. Texts and placeholders alternate, in the result too."""
    found = []
    for index, piece in enumerate(pieces):
        is_placeholder = index % 2 == 1
        if is_placeholder or name not in piece:
            found.append(piece)
            continue
        first, *others = piece.split(name)
        found.append(first)
        for part in others:
            found += (name, part)
    return found


def _str_split(arguments: Any, meter: Meter) -> Any:
    """Evaluate `str_split`: return the parts of a text, or the one at an index."""
    separator, text, *index = positional(arguments, 2, 3)
    if text is None:
        return None
    if separator is None:  # any white space
        meter.spend(len(expect(str, text)) * NODE_BYTES // 2)
    elif not expect(str, separator):
        raise BadArguments("got an empty separator")
    else:
        meter.spend(expect(str, text).count(separator) * NODE_BYTES)
    parts = text.split(separator)
    try:
        return parts[to_integer(known(index[0]))] if index else parts
    except IndexError:
        raise BadProperty(f"the index must be between 0 and {len(parts) - 1}", 2) from None


def _repeat(arguments: Any, meter: Meter) -> list[Any]:
    """Evaluate `repeat`: fill in the template for each combination of the lists' items, or for each row of them."""
    named = _named(arguments, "for_each", "template", optional=("permutations",))
    loops = expect(dict, named["for_each"])
    if not loops or "" in loops:
        raise BadArguments("lacks a placeholder")
    lists = [list(each) if isinstance(each, dict) else expect(list, each) for each in loops.values()]
    permutes = expect(bool, named.get("permutations", True))
    if not permutes:
        lengths = {len(each) for each in loops.values() if each is not None}
        if len(lengths) > 1:
            raise BadProperty("without permutations, all lists must have the same length", "for_each")
    rows = itertools.product(*lists) if permutes else zip(*lists, strict=False)
    return [_filled(named["template"], dict(zip(loops, row, strict=True)), meter) for row in rows]


def _filled(template: Any, values: dict[str, Any], meter: Meter) -> Any:
    """Return a copy of a `repeat` template, with the placeholders replaced in all of its strings and keys."""
    meter.spend(NODE_BYTES + len(values) * 8)
    if isinstance(template, list):
        return [_filled(each, values, meter) for each in template]
    if isinstance(template, dict):
        return {known(_filled(key, values, meter)): _filled(each, values, meter) for key, each in template.items()}
    if isinstance(template, str):
        meter.spend(len(template) * len(values) // _SEARCH_SPEEDUP)
        for name, value in values.items():
            count = template.count(name)
            if not count:
                continue
            meter.weigh(value)
            if cause := first_unknown(value):
                is_whole_value = template == name and value is cause
                return cause if is_whole_value else Unknown(cause.resource)
            text = _text(value)
            meter.spend(len(template) + count * len(text))
            template = template.replace(name, text)
    return template


def _digest(arguments: Any, _: Meter) -> str:
    """Evaluate `digest`: return the hash of a text in hexadecimal."""
    algorithm, value = positional(arguments, 2, 2)
    if expect(str, algorithm).lower() not in _DIGESTS:
        raise unknown("algorithm", algorithm, _DIGESTS, 0)
    text = expect(str, value)
    try:
        data = text.encode("latin-1")  # as Heat, which fails on other characters
    except UnicodeError:
        data = text.encode()
    hexadecimal: str = hashlib.new(algorithm.lower(), data, usedforsecurity=False).hexdigest()
    return hexadecimal


def _map_merge(arguments: Any, _: Meter) -> dict[str, Any]:
    """Evaluate `map_merge`: merge a list of maps. Later keys win."""
    return {key: value for each in expect(list, arguments) for key, value in expect(dict, each).items()}


def _map_replace(arguments: Any, _: Meter) -> dict[str, Any]:
    """Evaluate `map_replace`: return a map with some keys renamed and some values replaced."""
    first, second = positional(arguments, 2, 2)
    named = _named(second, optional=("keys", "values"))
    given = expect(dict, first)
    keys = expect(dict, named.get("keys"))
    values = expect(dict, named.get("values"))
    found: dict[str, Any] = {}
    for old, value in given.items():
        key = old if keys.get(old) is None else _text(keys[old])
        if key != old and (key in given or key in found):
            raise BadProperty("the map already has the new key; choose another", 1, "keys")
        if isinstance(value, Unknown) and values:
            found[key] = Unknown(value.resource)
        else:
            found[key] = values.get(value, value) if isinstance(value, str) else value
    return found


def _list_concat(arguments: Any, _: Meter) -> list[Any]:
    """Evaluate `list_concat`: concatenate a list of lists."""
    return [item for each in expect(list, arguments) for item in expect(list, each)]


def _list_concat_unique(arguments: Any, meter: Meter) -> list[Any]:
    """Evaluate `list_concat_unique`: concatenate a list of lists, and keep the first of equal items."""
    found: dict[str, Any] = {}
    for item in known(_list_concat(arguments, meter)):
        found.setdefault(comparison_key(item), item)
    return list(found.values())


def _filter(arguments: Any, _: Meter) -> Any:
    """Evaluate `filter`: return the items of the second list that are not in the first."""
    values, items = positional(arguments, 2, 2)
    if not values or not items:
        return items
    unwanted = set(map(comparison_key, known(expect(list, values))))
    return [item for item in known(expect(list, items)) if comparison_key(item) not in unwanted]


def _contains(arguments: Any, _: Meter) -> bool:
    """Evaluate `contains`: whether a list has a value, or a string has a substring."""
    value, items = positional(arguments, 2, 2)
    if isinstance(items, str):
        return expect(str, value) in items
    if known(value) in expect(list, items):
        return True
    known(items)  # an unknown item may turn out to be the value
    return False


def _equals(arguments: Any, _: Meter) -> bool:
    """Evaluate `equals`. A resource's reference differs from the empty string even before it is known."""
    left, right = pair = positional(arguments, 2, 2)
    # Nested templates often ask whether they were given a resource.
    has_reference = any(isinstance(each, Unknown) and each.is_reference for each in pair)
    if has_reference and "" in pair:
        return False
    return bool(known(left) == known(right))


def _make_url(arguments: Any, _: Meter) -> str:
    """Evaluate `make_url`: build a URL from its parts, and escape them."""
    texts = ("scheme", "username", "password", "host", "path", "fragment")
    named = known(_named(arguments, optional=(*texts, "port", "query")))
    scheme, user, password, host, path, fragment = (expect(str, named.get(name)) for name in texts)
    if ":" in scheme:
        raise BadProperty("write the scheme without `:`", "scheme")
    host = quote(host.removeprefix("[").removesuffix("]"), safe=":")
    if ":" in host:
        host = f"[{host}]"
    if "port" in named:
        port = to_integer(named["port"])
        if not 0 < port < 1 << 16:
            raise BadProperty("the port must be between 1 and 65535", "port")
        host += f":{port}"
    login = quote(user, safe="")
    if password:
        login += ":" + quote(password, safe="")
    authority = f"{login}@{host}" if login else host
    query = urlencode(expect(dict, named.get("query")), safe="/")
    return urlunsplit((scheme, authority, quote(path), query, quote(fragment)))


def _yaql(arguments: Any, meter: Meter) -> Any:
    """Evaluate `yaql`. The expression is checked even if its data is not known yet."""
    named = _named(arguments, "expression", optional=("data",))
    expression = parse(expect(str, named["expression"]), meter)
    check_names(expression)
    return evaluate(expression, {"data": known(named.get("data", {}))}, meter)


def _select(arguments: Any, meter: Meter) -> Any:
    """Evaluate `Fn::Select`: an item of a list or map, which may be JSON text. An empty string if there is no such item."""
    key, items = positional(arguments, 2, 2)
    try:
        if items and isinstance(items, str):
            items = parse_json(items, meter)
        if isinstance(items, dict):
            return items.get(expect(str, key), "")
        if not items:
            return ""
        return expect(list, items)[to_integer(known(key))]
    except json.JSONDecodeError:
        raise BadArguments("got a string that is not JSON") from None
    except IndexError:
        return ""


def _replace(arguments: Any, meter: Meter) -> str:
    """Evaluate `Fn::Replace`, which is `str_replace` with the arguments `[params, template]`."""
    values, template = positional(arguments, 2, 2)
    return _str_replace({"template": template, "params": values}, meter)


def _member_list_to_map(arguments: Any, _: Meter) -> dict[str, str]:
    """Evaluate `Fn::MemberListToMap`: make a map from strings such as `.member.0.Name=a` and `.member.0.Value=b`."""
    key, value, items = positional(arguments, 3, 3)
    key = expect(str, key)
    value = expect(str, value)
    members: dict[str, dict[str, str]] = {}
    for item in expect(list, items):
        if match := re.fullmatch(r"\.member\.(\d+)\.([^=]*)=(.*)", expect(str, item), re.DOTALL):
            number, field, text = match.groups()
            members.setdefault(number, {})[field] = text
    return {each[key]: each[value] for each in members.values() if key in each and value in each}


PURE: Final[dict[str, Callable[[Any, Meter], Any]]] = {
    "list_join": _list_join,
    "str_replace": _str_replace,
    "str_replace_strict": partial(_str_replace, must_occur=True),
    "str_replace_vstrict": partial(_str_replace, must_occur=True, must_be_set=True),
    "str_split": _str_split,
    "repeat": _repeat,
    "digest": _digest,
    "map_merge": _map_merge,
    "map_replace": _map_replace,
    "list_concat": _list_concat,
    "list_concat_unique": _list_concat_unique,
    "filter": _filter,
    "contains": _contains,
    "equals": _equals,
    "make_url": _make_url,
    "yaql": _yaql,
    "Fn::Select": _select,
    "Fn::Join": _list_join,
    "Fn::Split": _str_split,
    "Fn::Replace": _replace,
    "Fn::Base64": lambda text, _: expect(str, text),
    "Fn::MemberListToMap": _member_list_to_map,
}
