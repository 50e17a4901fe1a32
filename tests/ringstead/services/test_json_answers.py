"""The `TypedDict` that a request names describes what the controller really writes for it.

mypy checks commands against those types, and this checks the types against the controller. It makes up answers from
their annotations: one with every field filled, and one with as little as its type allows.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Mapping
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Literal, NotRequired, Union, get_args, get_origin, get_type_hints, is_typeddict

import pytest

from ringstead.services.controller import answers, wire
from scheduler.answers.as_json.hosts import DrainJson
from scheduler.records.mapping.json_fields import JsonFields
from scheduler.requests.base import AnswerJson, Request
from scheduler.requests.guests import CreateConsoleToken

WRITERS = {**answers.WRITERS, CreateConsoleToken: lambda token: answers.console_token("local", "public", token)}
SCALARS = {str: "1", int: 1, float: 1.5, bool: True, bytes: b"1", NoneType: None, Any: "1", object: "1"}


def json_type(request: type[Request[Any]]) -> Any:
    """Return the second type argument of a request class, or None."""
    request.load_types()
    arguments = get_args(request.__orig_bases__[0])  # type: ignore[attr-defined]
    if len(arguments) < 2:
        return None
    holder = SimpleNamespace(__annotations__={"json": arguments[1]})
    return get_type_hints(holder, vars(sys.modules[request.__module__]))["json"]


def sample(kind: Any, is_full: bool, within: tuple[type, ...] = ()) -> Any:
    """Make up a value of a type. Unless `is_full`, it has its defaults, and None where that is allowed."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, UnionType):
        if NoneType in arguments and (not is_full or arguments[0] in within):
            return None
        return sample(arguments[0], is_full, within)
    if origin is Literal:
        return arguments[0]
    if origin is tuple and Ellipsis not in arguments:
        return tuple(sample(each, is_full, within) for each in arguments)
    if origin is not None and issubclass(origin, Mapping):
        return {sample(arguments[0], is_full, within): sample(arguments[1], is_full, within)}
    if origin is not None:
        return () if arguments[0] in within else (sample(arguments[0], is_full, within),)
    if is_dataclass(kind):
        return sample_record(kind, is_full, (*within, kind))
    if isinstance(kind, type) and issubclass(kind, Enum):
        return list(kind)[-1]
    return SCALARS[getattr(kind, "__supertype__", kind)]


def sample_record(kind: Any, is_full: bool, within: tuple[type, ...]) -> Any:
    """Make up a dataclass without its own checks, which made-up values would fail."""
    hints = get_type_hints(kind)
    record = object.__new__(kind)
    for field in fields(kind):
        is_sampled = is_full and field.name != "stored"
        if field.default is not MISSING and not is_sampled:
            value = field.default
        elif field.default_factory is not MISSING and not is_sampled:
            value = field.default_factory()
        else:
            value = sample(hints[field.name], is_full, within)
        object.__setattr__(record, field.name, value)
    if isinstance(record, JsonFields):
        JsonFields.__post_init__(record)
    return record


def written(request: type[Request[Any]], is_full: bool) -> Any:
    """Return the JSON that a command gets for a made-up answer to this request."""
    value = sample(wire.answer_type(request), is_full)
    if request in WRITERS:
        answer = WRITERS[request](value)
    else:
        answer = {"answer": wire.encode_answer(object.__new__(request), value)}
    return json.loads(json.dumps(answer))


def mismatches(value: Any, kind: Any, path: str, absent: dict[str, bool]) -> Iterator[str]:
    """Yield each place at which JSON differs from its type. `absent` learns which optional keys were never seen."""
    origin, arguments = get_origin(kind), get_args(kind)
    if kind in (Any, object):
        return
    if origin is AnswerJson:
        yield from mismatches(value["answer"], arguments[0], path, absent)
    elif origin in (Union, UnionType):
        attempts = [list(mismatches(value, each, path, absent)) for each in arguments]
        if all(attempts):
            yield from attempts[0]
    elif is_typeddict(kind) and isinstance(value, dict):
        for key, part in get_type_hints(kind, include_extras=True).items():
            is_optional = get_origin(part) is NotRequired
            name = f"{kind.__name__}.{key}"
            absent[name] = absent.get(name, True) and key not in value
            if key in value:
                yield from mismatches(value[key], get_args(part)[0] if is_optional else part, f"{path}.{key}", absent)
            elif not is_optional:
                yield f"{path}.{key} is missing"
    elif origin is list and isinstance(value, list):
        for item in value:
            yield from mismatches(item, arguments[0], f"{path}[]", absent)
    elif origin is dict and isinstance(value, dict):
        for item in value.values():
            yield from mismatches(item, arguments[1], f"{path}[]", absent)
    elif origin is Literal:
        if value not in arguments:
            yield f"{path} is {value!r}, not {kind}"
    elif type(value) is not kind and (type(value), kind) != (int, float):
        yield f"{path} is {value!r:.40}, not {kind}"


def test_answers_have_their_declared_keys_and_types() -> None:
    problems: list[str] = []
    absent: dict[str, bool] = {}
    for name, request in wire.request_classes().items():
        kind = json_type(request)
        if kind is not None:
            for is_full in (True, False):
                problems += mismatches(written(request, is_full), kind, name, absent)
    assert not problems, "\n".join(problems)
    assert not [name for name, is_absent in absent.items() if is_absent], "no answer has these keys"


@pytest.mark.parametrize("value", [{}, {"task": "1"}, {"task": None}, []])
def test_a_difference_is_noticed(value: object) -> None:
    assert list(mismatches(value, DrainJson, "answer", {}))
