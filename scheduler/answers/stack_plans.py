"""The plan of a stack's creation or update. It holds no secret."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from scheduler.answers.json_values import JsonValue

PlannedAction = Literal["create", "update", "replace", "delete", "retain", "keep"]
"""`retain` takes a resource out of the stack without deleting it."""


@dataclass(frozen=True, slots=True)
class PropertyChange:
    """`old` and `new` are short texts for people. `replaces` says that this change forces the replacement."""

    name: str
    old: str
    new: str
    replaces: bool = False


@dataclass(frozen=True, slots=True)
class PlannedResource:
    """What would happen to one resource.

    path           its name, after those of the nested stacks around it: `web/0/server`
    reason         a cause that `changes` does not show
    is_certain     False if it depends on values that are known only later; then less may happen
    data_at_risk   the data that would be destroyed; the update needs consent for this path
    requires       the names of the resources in the same template that it depends on
    properties     only if the request asks for them; None stands for values that are not known yet
    """

    path: str
    type: str
    action: PlannedAction
    reason: str = ""
    changes: tuple[PropertyChange, ...] = ()
    is_certain: bool = True
    data_at_risk: str = ""
    physical_id: str = ""
    is_nested: bool = False
    requires: tuple[str, ...] = ()
    properties: Mapping[str, JsonValue] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class StackPlan:
    """Resources come after those that they depend on, and a nested stack before its own.

    stack_id, revision   of the stack that would be updated; empty and 0 for a new one
    problems             why applying it would fail: quotas, room, missing resources, what the pool can't enforce
    parameters           as text, with the hidden ones masked
    warnings             what the user should know, although it can be applied
    """

    stack_id: str
    revision: int
    resources: tuple[PlannedResource, ...]
    problems: tuple[str, ...] = ()
    description: str = ""
    parameters: Mapping[str, str] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
