"""The JSON of stacks and their plans."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class StatusJson(TypedDict):
    """The last action on a stack or resource, and how it went, in Heat's words."""

    action: str
    status: str
    reason: str


class StackJson(StatusJson):
    id: str
    name: str
    project: str
    description: str
    user: str
    tags: list[str]
    created_s: float
    updated_s: float
    deleted_s: float
    revision: int
    operation: int
    event_marker: str
    failed_resource: NotRequired[str]


class OutputJson(TypedDict):
    key: str
    value: object
    error: str


class StackDetailsJson(TypedDict):
    stack: StackJson
    parameters: dict[str, object]
    outputs: list[OutputJson]


class StackResourceJson(StatusJson):
    path: str
    type: str
    physical_id: str
    is_kept: NotRequired[bool]


class StackEventJson(StatusJson):
    id: str
    path: str
    ancestors: list[str]
    time_s: float


class PropertyChangeJson(TypedDict):
    name: str
    old: str
    new: str
    replaces: bool


class PlannedResourceJson(TypedDict):
    path: str
    type: str
    action: str
    reason: str
    changes: list[PropertyChangeJson]
    is_certain: bool
    data_at_risk: str


class PlanJson(TypedDict):
    stack_id: str
    revision: int
    resources: list[PlannedResourceJson]
    problems: list[str]
    warnings: NotRequired[list[str]]
