"""What a bound template tells the engine and the planner, and what it asks of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

from scheduler.stacks.hot.schema import UNKNOWN, Schema, Unknown, Values

S = TypeVar("S", bound=Schema)


@dataclass(frozen=True, slots=True)
class Identity:
    """The values of the pseudo parameters."""

    stack_id: str | Unknown = UNKNOWN
    stack_name: str | Unknown = UNKNOWN
    project_id: str | Unknown = UNKNOWN

    def parameters(self) -> dict[str, Any]:
        """Return the pseudo parameters, such as `OS::stack_id`, by name."""
        return {"OS::stack_id": self.stack_id, "OS::stack_name": self.stack_name, "OS::project_id": self.project_id}


class Resolver(Protocol):
    """The resources of one stack, by name. Answers may hold `Unknown`. A BadProperty gets the caller's line."""

    def reference(self, name: str, /) -> Any:
        """Return what `get_resource` gives for a resource."""

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        """Return what `get_attr` gives for a resource and a path. An empty path asks for all attributes."""


@dataclass(slots=True)
class Definition(Generic[S]):
    """A resource whose condition holds, or may hold.

    type_name    as the template writes it
    type         None for a nested template
    schema       the type, or the parameters and outputs of the nested template
    is_certain   False if an `Unknown` decides its condition
    secret       the properties to hide: secret ones, and those made from hidden parameters or secret attributes
    """

    name: str
    type_name: str
    type: S | None
    schema: Schema
    is_certain: bool = True
    depends_on: frozenset[str] = frozenset()
    deletion_policy: str = "Delete"
    external_id: str | Unknown | None = None
    hooks: frozenset[str] = frozenset()
    restricted_actions: frozenset[str] = frozenset()
    secret: frozenset[str] = frozenset()
    has_deletion_policy: bool = False


@dataclass(frozen=True, slots=True)
class Evaluated:
    """A resource's values, checked and with their defaults. They share parts with the template: don't change them."""

    properties: Values
    metadata: Values
    update_policy: Values
