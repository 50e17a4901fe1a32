"""What `get_resource` and `get_attr` will give once a plan is applied, as far as that is known. Pure."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from scheduler.stacks.hot.schema import BadProperty, Unknown
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.resource_type import Outcome, ResourceType


@dataclass
class Forecast:
    """The `Resolver` of one root or nested stack.

    stack_id     empty for a nested stack that does not exist yet
    is_read      a resource outside it reads its attributes
    is_certain   False if it may not be created after all
    opaque       the resources of whose attributes nothing is known
    errors       by nested template, the errors of its outputs
    """

    scope: Scope[ResourceType]
    stack_id: str
    is_read: bool = False
    is_certain: bool = True
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    opaque: set[str] = field(default_factory=set)
    errors: dict[str, dict[str, str]] = field(default_factory=dict)

    def reference(self, name: str, /) -> Any:
        return self.outcomes[name].reference

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        if name in self.opaque:
            return Unknown(self.scope.path + name)
        if path and (error := self.errors.get(name, {}).get(str(path[0]))):
            raise BadProperty(f"Error in {name} output {path[0]}: {error}")
        return self.scope.resources[name].schema.attribute(self.outcomes[name].attributes, path)

    def is_read_by_others(self, name: str) -> bool:
        """Whether a change of its attributes can change another resource."""
        return self.is_read or name in self._read_names

    @cached_property
    def _read_names(self) -> set[str]:
        return {
            read.resource for draft in self.scope.drafts.values() for read in draft.reads if read.attribute is not None
        }

    def outcome_of_creation(self, name: str) -> Outcome:
        """The outcome of a creation."""
        path, schema = self.scope.path + name, self.scope.resources[name].schema
        return Outcome(dict.fromkeys(schema.attributes, Unknown(path)), reference=Unknown(path, is_reference=True))

    def outcome_of_update(self, name: str, kind: ResourceType, last: Outcome, changed: Set[str]) -> Outcome:
        """The outcome of an update in place."""
        moving = kind.affected_attributes(changed) & kind.attributes.keys()
        return replace(last, attributes={**last.attributes, **dict.fromkeys(moving, Unknown(self.scope.path + name))})

    def as_attributes(self) -> tuple[dict[str, Any], dict[str, str]]:
        """`Scope.as_attributes`. If nothing reads them, only the output that sets the reference is evaluated."""
        if self.is_read:
            return self.scope.as_attributes(self)
        return self.scope.output_values(self.scope.outputs.keys() & {"OS::stack_id"}, self)
