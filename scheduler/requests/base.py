"""A request is a frozen value, such as `DeleteServer("web", "demo")`. Its handler is in `scheduler.service`.

Problem: a command runs for a tenth of a second. Importing the database takes several times that, and making a dataclass
takes a millisecond.

Idea: a module of requests imports the types in its annotations under `TYPE_CHECKING`, and a request class becomes a
dataclass when it is first used. A default that needs such a type is `deferred`. Code that reads annotations calls
`load_types` first.

Rejected: sending a class's name with loose fields, which mypy can't check. Moving the types of fields and records here:
every list would still pay for dozens of dataclasses.

Invariant: the names of classes and fields, and the defaults, are part of the controller's protocol.
"""

from __future__ import annotations

import ast
import inspect
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, is_dataclass
from functools import cache, partial
from types import GenericAlias
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Final,
    Generic,
    Protocol,
    Self,
    TypedDict,
    TypeVar,
    cast,
    dataclass_transform,
)

from scheduler.errors import ErrorKind, ServiceError

A = TypeVar("A", covariant=True)
"""What a request is answered with: a frozen value, or a tuple of them."""

if TYPE_CHECKING:
    import typing_extensions

    J = typing_extensions.TypeVar("J", covariant=True, default=object)
    """The same answer as the JSON that commands get: a `TypedDict` of `scheduler.answers.as_json`."""
else:
    J = TypeVar("J", covariant=True)  # a default needs Python 3.13

T = TypeVar("T")

Keys = tuple[tuple[str, str], ...]
"""Pairs of a field and a value. A list that is given any has only the records that match one of them."""

_UNFINISHED: Final[set[type]] = set()
"""The request classes that are not dataclasses yet."""
_FINISHING: Final = threading.Lock()


@dataclass(frozen=True, slots=True)
class Resource:
    """What a request is about.

    kind      `server`, `volume`, `image`, `host` and so on
    name      as the request has it, so it may be an id; empty for a list
    project   whose it is; empty for what belongs to no project, and where the request is about any project
    """

    kind: str
    name: str = ""
    project: str = ""


class AnswerJson(TypedDict, Generic[T]):
    """The JSON of an answer that has no released shape of its own. `answer` has the value, field by field."""

    answer: T


class _Context(Protocol):
    async def handle(self, request: Request[A]) -> A: ...


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
class Request(Generic[A, J]):
    """Anything that the cloud can be asked for. A subclass with the keyword `action` is a frozen dataclass.

    `A` is the type of its answer. `J`, the type of that answer's JSON, is given only if a command reads it. Without it
    the JSON is an `object`, which mypy lets a command print but not index.
    """

    action: ClassVar[str]
    """What `may` is asked about: the kind of resource, a dot, and a verb."""
    is_read: ClassVar[bool] = False
    """Whether it changes nothing: its verb ends in `list` or `show`, or its class has the keyword `reads`."""

    def __class_getitem__(cls, answer: object) -> GenericAlias:
        return GenericAlias(cls, answer)  # that of Generic compiles each quoted type, which slows every command

    def __init_subclass__(cls, action: str = "", reads: bool = False) -> None:
        super().__init_subclass__()
        for base in _UNFINISHED.intersection(cls.__bases__):
            _finish(base)
        if action:
            cls.action = action
            cls.is_read = reads or action.endswith(("list", "show"))
            _UNFINISHED.add(cls)

    def __new__(cls, *_values: object, **_fields: object) -> Self:
        if cls in _UNFINISHED:
            _finish(cls)
        return super().__new__(cls)

    @classmethod
    def load_types(cls) -> None:
        """Make `dataclasses.fields` and `typing.get_type_hints` work on this class."""
        _finish(cls)
        if cls.__module__.startswith(f"{__package__}."):
            _import_annotated_types(cls.__module__)

    @property
    def resource(self) -> Resource:
        """What `may` is asked about; the fields `name` and `project` say it."""
        kind = self.action.partition(".")[0]
        return Resource(kind, str(getattr(self, "name", "")), str(getattr(self, "project", "")))

    @property
    def is_repeatable(self) -> bool:
        """Whether it may be sent again after its answer was lost: it reads, or its client has chosen an id for it."""
        wanted = getattr(self, "wanted", None)
        wanted_id = wanted.get("id") if isinstance(wanted, dict) else getattr(wanted, "id", "")
        has_id = bool(wanted_id or getattr(self, "id", "")) or any(getattr(self, "ids", ()))
        is_of_transfer = hasattr(self, "transfer")
        return self.is_read or is_of_transfer or (has_id and getattr(self, "exist_ok", True))

    async def perform(self, context: _Context) -> A:
        """Run the request's handler. This is for `CloudService.ask`, which has asked `may`, and for other handlers."""
        return await context.handle(self)


class _Deferred(partial[Any]):
    """Makes the default of a field."""


def deferred(default: Callable[[], T]) -> T:
    """A field's default that uses a name imported under `TYPE_CHECKING`. Such a request is slow to build at first."""
    return cast(T, _Deferred(default))


def _finish(kind: type) -> None:
    defaults = {name: value for name, value in vars(kind).copy().items() if isinstance(value, _Deferred)}
    if defaults:
        _import_annotated_types(kind.__module__)
    with _FINISHING:
        if kind in _UNFINISHED:
            for name, make in defaults.items():
                setattr(kind, name, field(default_factory=make) if is_dataclass(make()) else make())
            dataclass(frozen=True)(kind)
            _UNFINISHED.remove(kind)


@cache
def _import_annotated_types(name: str) -> None:
    """Run the imports that a module has under `if TYPE_CHECKING`."""
    module = sys.modules[name]
    header = ast.parse(inspect.getsource(module).partition("\n\n\n")[0])
    for line in (line for block in header.body if isinstance(block, ast.If) for line in block.body):
        assert isinstance(line, ast.ImportFrom), f"{name} may only have `from ... import` under TYPE_CHECKING"
        source = __import__(str(line.module), fromlist=[each.name for each in line.names])
        vars(module).update({each.asname or each.name: getattr(source, each.name) for each in line.names})


@dataclass(frozen=True)
class InProject(Request[A, J]):
    """A request about something in one project, by its name or id there. ServiceError where no project is named."""

    name: str
    project: str

    def __post_init__(self) -> None:
        if not self.project:
            raise ServiceError(ErrorKind.INVALID, f"{self.action} needs a project")
