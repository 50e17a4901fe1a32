"""The cloud service's requests and answers as JSON, for the controller's socket.

Problem: a message that is written and read field by field is a second definition of its request, and the two drift apart.

Idea: the request class is the message. cattrs reads it by its annotations, so a new class or field needs no code here:

    {"do": "request", "type": "DeleteServer", "fields": {"name": "web", "project": "demo"}}

Fields at their default are left out, so a controller refuses a newer client only when it uses a field that the controller
lacks. Therefore the names of classes and fields, and the defaults, are part of the protocol and must not change.

Invariants: a name from the wire is only looked up in a table, never imported. A value of the wrong type is refused, not
converted. Errors name fields but never quote values, which may be passwords.
"""

from __future__ import annotations

import base64
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import is_dataclass
from functools import cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, TypeVar, get_args, get_origin, get_type_hints

from cattrs import Converter
from cattrs.errors import ClassValidationError, ForbiddenExtraKeysError, IterableValidationError

from ringstead.services.controller.request_json import OPERATION as OPERATION
from ringstead.services.controller.request_json import encode_request as encode_request
from scheduler.answers.json_values import JsonValue
from scheduler.records.mapping.json_fields import JsonFields

if TYPE_CHECKING:
    from scheduler.requests.base import Request

A = TypeVar("A")

_LISTS: Final[tuple[object, ...]] = (tuple, Sequence)


class BadMessage(Exception):
    """The client's fault: the message does not describe a request."""


class UnknownToController(BadMessage):
    """The message names a request or field that this release lacks."""


class _WrongType(Exception):
    """A JSON value does not fit its field. The argument says what would."""


# ---------------------------------------------------------------------------------------------------------------- requests


def decode_request(message: Mapping[str, Any]) -> Request[Any]:
    """Return the request in a message. Raises BadMessage, or what the request's own checks raise."""
    name = message.get("type")
    fields = message.get("fields", {})
    if not isinstance(name, str) or not isinstance(fields, dict):
        raise BadMessage("a request needs `type`, the name of its class, and `fields`, an object")
    if name not in request_classes():
        raise UnknownToController(f"the controller has no request {name[:80]!r}")
    try:
        return _converter(strict=True).structure(fields, request_classes()[name])
    except ClassValidationError as errors:
        path, error = next(_causes(errors, name))
    if isinstance(error, ForbiddenExtraKeysError):
        raise UnknownToController(f"the controller has no field {min(error.extra_fields)[:80]!r} in {path}")
    if isinstance(error, KeyError):
        raise BadMessage(f"{path} is missing")
    if isinstance(error, _WrongType):
        raise BadMessage(f"{path} must be {error}")
    if isinstance(error, TypeError | ValueError | AttributeError | OverflowError):
        raise BadMessage(f"{path} has an invalid value")
    raise error


@cache
def request_classes() -> Mapping[str, type[Request[Any]]]:
    """Return every request of `scheduler.requests` by its name, except those that carry a function or a stream."""
    from scheduler.service.service import handlers

    ours = [each for each in handlers() if each.__module__.startswith("scheduler.requests.")]
    return {each.__name__: each for each in ours if _is_data(each) and _is_data(answer_type(each))}


def _is_data(annotation: object) -> bool:
    """Return whether a type can travel as JSON: no function, stream or protocol occurs in it."""
    if get_origin(annotation) in (Callable, AsyncIterator) or getattr(annotation, "_is_protocol", False):
        return False
    parts = get_type_hints(annotation).values() if is_dataclass(annotation) else get_args(annotation)
    return all(_is_data(part) for part in parts)


def _causes(error: Exception, path: str) -> Iterator[tuple[str, Exception]]:
    """Yield the errors inside one of cattrs' groups, each with the path of its field."""
    if isinstance(error, ClassValidationError):
        of_fields, others = error.group_exceptions()
        inner = [(each, f"{path}.{note.name}") for each, note in of_fields]
    elif isinstance(error, IterableValidationError):
        of_items, others = error.group_exceptions()
        inner = [(each, path) for each, _ in of_items]
    else:
        yield path, error
        return
    for each in others:
        yield from _causes(each, path)
    for each, where in inner:
        yield from _causes(each, where)


# ----------------------------------------------------------------------------------------------------------------- answers


def answer_type(request_class: type[Request[Any]]) -> Any:
    """Return the type of a request's answer: the `A` of its `Request[A]`."""
    request_class.load_types()
    answer = get_args(request_class.__orig_bases__[0])[0]  # type: ignore[attr-defined]
    return _resolved(answer, request_class.__module__)


@cache
def _resolved(answer: object, module: str) -> Any:
    """Return an annotation with its quoted names evaluated in a module."""
    annotated = SimpleNamespace(__annotations__={"answer": answer})
    return get_type_hints(annotated, vars(sys.modules[module]))["answer"]


def encode_answer(request: Request[A], answer: A) -> Any:
    return _converter(strict=False).unstructure(answer, answer_type(type(request)))


def decode_answer(request: Request[A], encoded: Any) -> A:
    """Rebuild the answer that the service gave from its JSON. Fields that this release lacks are ignored."""
    answer: A = _converter(strict=False).structure(encoded, answer_type(type(request)))
    return answer


# ------------------------------------------------------------------------------------------------------------------ values


@cache
def _converter(*, strict: bool) -> Converter:
    """Return the converter for answers, or with `strict` for requests, which refuses unknown fields and wrong types."""
    converter = Converter(forbid_extra_keys=strict, unstruct_collection_overrides={set: list, frozenset: list})
    converter.register_unstructure_hook(bytes, lambda data: base64.b64encode(data).decode())
    converter.register_structure_hook(bytes, lambda text, _: base64.b64decode(text, validate=True))
    converter.register_structure_hook(type(None), lambda value, _: None)
    converter.register_unstructure_hook_func(lambda annotation: annotation == JsonValue, lambda value: value)
    converter.register_unstructure_hook_func(_is_stored, dict)
    converter.register_structure_hook_func(_is_stored, lambda stored, kind: kind.of(stored))
    if strict:
        # By itself cattrs takes null for "None", "false" for True, and a string for the list of its letters.
        for wanted, kinds, words in (
            (str, (str,), "a string"),
            (bool, (bool,), "true or false"),
            (int, (int,), "a whole number"),
            (float, (int, float), "a number"),
        ):
            check = partial(_checked, kinds, words, lambda value, wanted: wanted(value))
            converter.register_structure_hook(wanted, check)
        converter.register_structure_hook_func(
            lambda annotation: get_origin(annotation) in _LISTS,
            partial(_checked, (list, tuple), "a list", partial(_items, converter)),
        )
    return converter


def _is_stored(annotation: object) -> bool:
    """Return whether a type is a `JsonFields`, which travels as its stored JSON."""
    return isinstance(annotation, type) and issubclass(annotation, JsonFields)


def _items(converter: Converter, values: Sequence[Any], annotation: Any) -> tuple[Any, ...]:
    """Decode a JSON list into a tuple, each item by its type in `annotation`."""
    kinds = get_args(annotation)
    if get_origin(annotation) is not tuple or kinds[-1] is Ellipsis:
        kinds = (kinds[0],) * len(values)
    return tuple(converter.structure(value, kind) for value, kind in zip(values, kinds, strict=True))


def _checked(kinds: tuple[type, ...], words: str, convert: Callable[[Any, Any], Any], value: Any, wanted: Any) -> Any:
    """Return `convert(value, wanted)`. Raises _WrongType with `words` unless the value is exactly of one of `kinds`."""
    if type(value) not in kinds:
        raise _WrongType(words)
    return convert(value, wanted)
