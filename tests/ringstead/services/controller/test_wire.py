"""Requests and answers as JSON: every class of the service is generated from its annotations and sent through."""

from __future__ import annotations

import json
import types
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from functools import partial
from itertools import count
from typing import Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

import pytest

from ringstead.services.controller import wire
from scheduler.answers.json_values import JsonValue
from scheduler.answers.stacks import StackDetails, StackOutput, StackSummary
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.requests.base import Request
from scheduler.requests.servers import CreateServer
from scheduler.requests.stacks import ShowStack

CLASSES = wire.request_classes()
CHECKED = {"Disk": {"storage": "local"}, "Device": {"kind": "host"}, "Host": {"vcpu_ratio": 2.0}}
"""Values for the fields that a constructor checks."""


def example(annotation: Any, *, full: bool, numbers: Iterator[int] | None = None, argument: Any = None) -> Any:
    """A value of that type. A full one has no empty part; the other has only the fields that are required."""
    numbers = numbers or count(2)
    annotation = argument if isinstance(annotation, TypeVar) else annotation
    part_of = partial(example, full=full, numbers=numbers, argument=argument)
    origin, parts = get_origin(annotation), get_args(annotation)
    if is_dataclass(origin):  # a generic class with one argument
        return part_of(origin, argument=parts[0])
    if is_dataclass(annotation):
        hints = get_type_hints(annotation)
        wanted = [f for f in fields(annotation) if f.init and (full or f.default is f.default_factory is MISSING)]
        values = {f.name: part_of(hints[f.name]) for f in wanted if f.name != "stored"}
        checked = CHECKED.get(annotation.__name__, {})
        return annotation(**values | {name: value for name, value in checked.items() if name in hints})
    if origin in (Union, types.UnionType):
        return part_of(parts[0]) if full or type(None) not in parts else None
    if origin in (dict, Mapping):
        return {part_of(parts[0]): part_of(parts[1])}
    if origin is tuple and parts[-1] is not Ellipsis:
        return tuple(part_of(part) for part in parts)
    if origin in (tuple, Sequence, list, frozenset):
        return (tuple if origin is Sequence else origin)([part_of(parts[0])])
    if origin is Literal:
        return parts[-1]
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return list(annotation)[-1]
    number = next(numbers)
    simple = {int: number, float: number + 0.5, bool: full, bytes: b"\xff\x00\n", type(None): None, None: None}
    return f"word{number}" if annotation in (str, Any, object, JsonValue) else simple[annotation]


def through_json(value: Any) -> Any:
    """As the other end of the socket reads it."""
    return json.loads(json.dumps(value))


@pytest.mark.parametrize("name", sorted(CLASSES))
def test_every_request_and_its_answer_arrive_unchanged(name: str) -> None:
    """With every field set, and with only the required ones."""
    for full in (True, False):
        request = example(CLASSES[name], full=full)
        assert wire.decode_request(through_json(wire.encode_request(request))) == request
        answer = example(wire.answer_type(CLASSES[name]), full=full)
        arrived = wire.decode_answer(request, through_json(wire.encode_answer(request, answer)))
        assert repr(arrived) == repr(answer)  # some answers are compared by identity


def test_a_value_that_is_json_already_is_not_converted() -> None:
    """A stack's largest outputs would hold the controller's loop for a fifth of a second."""
    value = [{"a": 1}]
    answer = StackDetails(example(StackSummary, full=False), outputs=(StackOutput("list", value=value),))
    assert wire.encode_answer(ShowStack("web", "demo"), answer)["outputs"][0]["value"] is value


def test_only_requests_with_a_function_or_a_stream_cannot_be_sent() -> None:
    """The table is found, not written, and nothing else is missing from it."""

    def below(parent: type) -> set[type]:
        return {each for child in parent.__subclasses__() for each in (child, *below(child))}

    ours = {
        each.__name__ for each in below(Request) if each.__module__.startswith("scheduler.") and hasattr(each, "action")
    }
    with_function = {"UpdateImage", "EditChassis", "EditMachineEntry", "EditMachinePort"}
    assert ours - CLASSES.keys() == with_function | {"UploadImage", "DownloadImage", "UploadImport"}


def test_fields_at_their_default_are_left_out() -> None:
    """So a controller that lacks a new field serves all who don't use it."""
    assert wire.encode_request(CreateServer(NewServer("web", "demo", "small", image="debian", zone=""))) == {
        "type": "CreateServer",
        "fields": {"wanted": {"name": "web", "project": "demo", "flavor": "small", "image": "debian"}},
    }


def server(**more: Any) -> dict[str, Any]:
    """The message for a new server with these further fields."""
    return {"type": "CreateServer", "fields": {"wanted": {"name": "web", "project": "demo", "flavor": "s", **more}}}


@pytest.mark.parametrize(
    ("message", "said"),
    [
        ({}, "a request needs `type`, the name of its class, and `fields`, an object"),
        (
            {"type": "ListServers", "fields": []},
            "a request needs `type`, the name of its class, and `fields`, an object",
        ),
        ({"type": "DeleteServer", "fields": {"name": "web"}}, "DeleteServer.project is missing"),
        ({"type": "CreateServer", "fields": {"wanted": 1}}, "CreateServer.wanted has an invalid value"),
        (server(image=None), "CreateServer.wanted.image must be a string"),
        (server(stopped="false"), "CreateServer.wanted.stopped must be true or false"),
        (server(disk_bytes=1.5), "CreateServer.wanted.disk_bytes must be a whole number"),
        (server(volumes="data"), "CreateServer.wanted.volumes must be a list"),
        (server(cards=[{"network": "a", "addresses": "::1"}]), "CreateServer.wanted.cards.addresses must be a list"),
        (server(labels={"metadata": {"a": 1}}), "CreateServer.wanted.labels.metadata must be a string"),
        (server(firmware="secret"), "CreateServer.wanted.firmware has an invalid value"),
        (
            server(first_boot={"user_data": "*"}),
            "CreateServer.wanted.first_boot.user_data has an invalid value",
        ),
    ],
)
def test_a_malformed_message_gets_one_line(message: dict[str, Any], said: str) -> None:
    """It names the field and doesn't quote the value."""
    with pytest.raises(wire.BadMessage) as raised:
        wire.decode_request(message)
    assert (type(raised.value), str(raised.value)) == (wire.BadMessage, said)


@pytest.mark.parametrize(
    ("message", "said"),
    [
        (
            {"type": "scheduler.service.compute.servers.ListServers"},
            "has no request 'scheduler.service.compute.servers.ListServers'",
        ),
        ({"type": "InProject"}, "has no request 'InProject'"),
        (server(colour="red"), "has no field 'colour' in CreateServer.wanted"),
    ],
)
def test_what_this_release_lacks_is_named(message: dict[str, Any], said: str) -> None:
    """An unknown field is never ignored."""
    with pytest.raises(wire.UnknownToController, match=said):
        wire.decode_request(message)


def test_a_request_still_checks_itself() -> None:
    """Its own error comes through."""
    with pytest.raises(ServiceError, match="needs a project"):
        wire.decode_request({"type": "DeleteServer", "fields": {"name": "web", "project": ""}})
