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
        """Return what `get_resource` will give for this name. It is an `Unknown` if the plan creates the resource."""
        return self.outcomes[name].reference

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        """Return what `get_attr` will give, or an `Unknown`.

        Raises BadProperty for a nested template's output with an error.
        """
        if name in self.opaque:
            return Unknown(self.scope.path + name)
        error = self.errors.get(name, {}).get(str(path[0])) if path else None
        if error:
            raise BadProperty(f"Error in {name} output {path[0]}: {error}")
        return self.scope.resources[name].schema.attribute(self.outcomes[name].attributes, path)

    def is_read_by_others(self, name: str) -> bool:
        """Tell whether a change of this resource's attributes can change another resource."""
        return self.is_read or name in self._read_names

    @cached_property
    def _read_names(self) -> set[str]:
        """The names of the resources whose attributes another resource of this template reads."""
        names: set[str] = set()
        for draft in self.scope.drafts.values():
            names.update(read.resource for read in draft.reads if read.attribute is not None)
        return names

    def outcome_of_creation(self, name: str) -> Outcome:
        """Return the outcome of a resource that is yet to be created: its reference and all attributes are unknown."""
        path = self.scope.path + name
        attributes = dict.fromkeys(self.scope.resources[name].schema.attributes, Unknown(path))
        return Outcome(attributes, reference=Unknown(path, is_reference=True))

    def outcome_of_update(self, name: str, kind: ResourceType, last: Outcome, changed: Set[str]) -> Outcome:
        """Return the outcome after an update in place: the `last` one, with the attributes that may change as unknown."""
        affected = kind.affected_attributes(changed) & kind.attributes.keys()
        unknowns = dict.fromkeys(affected, Unknown(self.scope.path + name))
        return replace(last, attributes={**last.attributes, **unknowns})

    def as_attributes(self) -> tuple[dict[str, Any], dict[str, str]]:
        """Return this nested template's outputs as its resource's attributes, and their errors.

        If nothing reads them, only the output that sets the reference is evaluated.
        """
        if self.is_read:
            return self.scope.as_attributes(self)
        return self.scope.output_values(self.scope.outputs.keys() & {"OS::stack_id"}, self)
