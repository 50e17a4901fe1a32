"""Stacks and their resources, as requests show them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.answers.json_values import JsonValue


@dataclass(frozen=True, slots=True)
class StackSummary:
    """A root or nested stack. Times that have not come are 0.

    action, status   such as `CREATE` and `IN_PROGRESS`; see `scheduler.records.applications.stacks`
    timeout_s        0 for the default
    revision         rises with everything that can change a plan
    operation        counts the operations that users have started; a rollback keeps the number
    event_marker     in the answer to a change: the `marker` that lists the events since that request
    failed_resource  in a list: a resource that has failed since the last operation succeeded, as in a scaling
    """

    id: str
    name: str
    project: str
    action: str
    status: str
    reason: str
    created_s: float
    updated_s: float = 0.0
    deleted_s: float = 0.0
    description: str = ""
    tags: tuple[str, ...] = ()
    timeout_s: float = 0.0
    rolls_back: bool = False
    user: str = ""
    parent_id: str = ""
    revision: int = 0
    operation: int = 0
    event_marker: str = ""
    failed_resource: str = ""

    @property
    def state(self) -> str:
        """Its action and status in one word, such as `CREATE_COMPLETE`."""
        return f"{self.action}_{self.status}"


@dataclass(frozen=True, slots=True)
class StackOutput:
    key: str
    description: str = ""
    value: JsonValue = field(default=None, repr=False)
    error: str = ""


@dataclass(frozen=True, slots=True)
class StackDetails:
    """`parameters` are text, with the hidden ones masked. They include `OS::stack_id` and its like."""

    stack: StackSummary
    parameters: Mapping[str, str] = field(default_factory=dict)
    outputs: tuple[StackOutput, ...] = ()


@dataclass(frozen=True, slots=True)
class StackDocuments:
    """The parsed template, and the merged environment with its hidden parameters masked."""

    template: Mapping[str, JsonValue]
    environment: Mapping[str, JsonValue]
    files: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class StackResource:
    """A resource of a stack.

    path              its name, after those of the nested stacks around it: `web/0/server`
    parent_resource   the name of the resource that its stack is; empty in a root stack
    nested_name       the name of its nested stack, whose id is `nested_id`
    hook              the hook that it waits at
    attributes        None unless the request asks for them
    is_kept           it has outlived its member of a scaling group, and is not in the template
    """

    name: str
    path: str
    type: str
    stack_id: str
    stack_name: str
    physical_id: str
    action: str
    status: str
    reason: str
    created_s: float
    updated_s: float
    requires: tuple[str, ...] = ()
    required_by: tuple[str, ...] = ()
    parent_resource: str = ""
    nested_id: str = ""
    nested_name: str = ""
    hook: str = ""
    metadata: Mapping[str, JsonValue] = field(default_factory=dict, repr=False)
    attributes: Mapping[str, JsonValue] | None = field(default=None, repr=False)
    is_kept: bool = False

    @property
    def state(self) -> str:
        """Its action and status in one word, such as `CREATE_COMPLETE`."""
        return f"{self.action}_{self.status}"
