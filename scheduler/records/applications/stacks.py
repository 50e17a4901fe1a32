"""Stacks, their sources, resources and events. See docs/decisions/stacks-converge.md.

A nested stack has no record of its own. It is a resource, and its resources have that one's id as `stack_id`.

Invariant: whoever writes any of these rows has locked the row of the root stack.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from scheduler.records.mapping.json_fields import JsonFields

# Actions, as the Orchestration API names them.
INIT = "INIT"
CREATE = "CREATE"
UPDATE = "UPDATE"
DELETE = "DELETE"
ROLLBACK = "ROLLBACK"
CHECK = "CHECK"
SUSPEND = "SUSPEND"
RESUME = "RESUME"
SIGNAL = "SIGNAL"

# The statuses of an action.
IN_PROGRESS = "IN_PROGRESS"
COMPLETE = "COMPLETE"
FAILED = "FAILED"

STATE_CHANGED: Final = "state changed"
"""The reason of a resource's status that has no other, as in Heat. Stored events are recognized by it."""
STACK_TYPE: Final = "OS::Heat::Stack"
"""The type in a stack's own events, and the `kind` of a nested template."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Actor(JsonFields):
    """Who has asked. `created_us` tells them from a later user of the same name."""

    user: str = ""
    created_us: int = 0
    is_admin: bool = False


@dataclass(frozen=True, slots=True)
class StackRecord:
    """A root stack, with its last operation.

    operation        counts the operations that users have started; a rollback keeps its operation's number
    version          rises with everything that can change a plan; a request thereby stops the work in progress
    source_id        the wanted state
    good_source_id   what a rollback returns to; if it is empty, a rollback deletes all resources
    good_by_admin    an administrator gave that source
    author           who last created or updated it; signals act in that name
    actor            who started the last operation
    consent          the paths of the resources whose data this operation may destroy
    is_due           a controller has work to do
    halt_cause       why that work must stop: the database has gone back in time
    fence            rises whenever a controller takes the lease
    """

    id: str
    name: str
    project: str
    created_s: float
    action: str = CREATE
    status: str = IN_PROGRESS
    reason: str = ""
    description: str = ""
    tags: tuple[str, ...] = ()
    timeout_s: float = 0.0
    rolls_back: bool = False
    updated_s: float = 0.0
    started_s: float = 0.0
    operation: int = 0
    version: int = 0
    source_id: str = ""
    good_source_id: str = ""
    good_by_admin: bool = False
    author: Actor = field(default_factory=Actor)
    actor: Actor = field(default_factory=Actor)
    api_url: str = ""
    consent: tuple[str, ...] = ()
    converges: bool = False
    is_due: bool = False
    halt_cause: str = ""
    fence: int = 0
    leased_by: str = ""
    lease_until_s: float = 0.0
    event_count: int = 0


@dataclass(frozen=True, slots=True)
class StackSourceRecord:
    """A template with its files and parameters. It never changes, and stays while a stack or resource refers to it.

    So does a long text that resources share; see `scheduler.stacks.sealing`.
    """

    id: str
    root_id: str
    sealed: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class StackResourceRecord:
    """One creation of a resource. What it creates in the cloud has the same id.

    type, kind         the type as the template has it, and the name of the type that implements it
    is_current         False once it has a replacement
    nested_name        the name of its nested stack, if it is one
    hook               the hook that it waits at
    reference_digest   finds it by its reference, which may be a secret
    update_requests    how many updates signals have asked for that have not run yet
    sealed             its properties, attributes and progress, which only the engine writes
    sealed_data        what its type has saved, also during signals
    """

    id: str
    root_id: str
    stack_id: str
    name: str
    type: str
    kind: str
    created_s: float
    updated_s: float = 0.0
    action: str = INIT
    status: str = COMPLETE
    reason: str = ""
    is_current: bool = True
    nested_name: str = ""
    source_id: str = ""
    hook: str = ""
    reference_digest: str = ""
    update_requests: int = 0
    sealed: bytes | None = field(default=None, repr=False)
    sealed_data: bytes | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class StackEventRecord:
    """A change of a resource or stack. The ids of a root stack's events are UUIDs that rise with time.

    ancestors   the ids of the stacks around `stack_id`, from the root inwards
    path        the resource's, from the root; empty in a stack's own event
    """

    id: str
    root_id: str
    stack_id: str
    stack_name: str
    resource_name: str
    resource_type: str
    physical_id: str
    action: str
    status: str
    reason: str
    time_s: float
    ancestors: tuple[str, ...] = ()
    path: str = ""


@dataclass(frozen=True, slots=True)
class DeletedStackRecord:
    """What clients that wait for a deletion can still read. Its project is `owner`, because it is no resource."""

    id: str
    name: str
    owner: str
    user: str
    created_s: float
    deleted_s: float
    tags: tuple[str, ...] = ()
