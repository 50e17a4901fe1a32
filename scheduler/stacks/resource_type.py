"""What a resource type does, and what it is given to do it with.

Problem: the controller can die between any two requests of a step, and the next one starts that step again.

Idea: the engine commits a resource's id before the first request. Types create under that id, and derive the ids of
parts from it. So every method can be repeated, and `delete` finds whatever an unfinished `create` has left.

Invariants:
- A type reaches the cloud only through `ask`, which has the present rights of the stack's user.
- A type deletes by its own ids, never by name. A link between other resources is undone only if the type has made it.
- A request that destroys data, such as a rebuild, is noted with `save` first, and is not sent twice.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

from scheduler.errors import RequestError, SchedulerError
from scheduler.lifecycle.servers.needs import Need
from scheduler.networks.trial.drafts import Draft
from scheduler.requests.base import Request
from scheduler.stacks.hot.schema import Member as Member
from scheduler.stacks.hot.schema import Schema, Values

T = TypeVar("T")


class ResourceFailed(SchedulerError):
    """A step cannot succeed. The message becomes the resource's status reason."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """A resource as it is now.

    physical_id   what the API shows; empty for the step's id
    reference     what `get_resource` gives; None for the physical id
    differences   from `observe`: by property, a sentence on how the resource differs from it
    fault         from `observe`: why the resource is broken, so that an update must replace it
    doubt         from `observe`: why nobody knows whether it works. That fails a check, and replaces nothing
    """

    attributes: Values = field(default_factory=dict)
    physical_id: str = ""
    reference: Any = None
    differences: Mapping[str, str] = field(default_factory=dict)
    fault: str = ""
    doubt: str = ""


@dataclass(frozen=True, slots=True)
class Demand:
    """What a change adds to a project. `counts` is by the names of quotas."""

    counts: Mapping[str, int] = field(default_factory=dict)
    needs: tuple[Need, ...] = ()
    """The servers and volumes that need a place, or grow."""


@dataclass(frozen=True, slots=True)
class MemberState:
    """A member of a group as the cloud shows it now, with all that is nested in it.

    fault   why it is known to be broken
    doubt   why it is not known to be healthy, such as a health check without a result
    ids     the ids of its resources
    """

    is_created: bool = True
    fault: str = ""
    doubt: str = ""
    zone: str = ""
    ids: Set[str] = frozenset()


class Cloud(Protocol):
    """The project of a stack, as its user may use it."""

    @property
    def project(self) -> str: ...

    async def ask(self, request: Request[T]) -> T:
        """Send a request to the cloud, and return its answer. Raises ServiceError.

        In a step, the engine repeats the whole method after BUSY and UNAVAILABLE.
        """


class Preview(Cloud, Protocol):
    """The cloud during a plan. It takes only requests that read, and answers equal ones from a cache."""

    predecessor_id: str
    """The id that the resource being checked has so far, also if it is to be replaced. Empty for a new one."""

    key: str
    """What stands for the resource being checked in the drafts of `wiring`."""

    known_demands: dict[str, Demand]
    """For a type that has many alike: the demands that it has worked out, under keys of its choice."""

    def planned(self, reference: object) -> tuple[Schema, Values] | None:
        """Return the type and properties of the resource to be created, if `reference` is its `Unknown`; otherwise None."""

    async def key_of(self, constraint: str, value: object, *, of_attribute: bool = False) -> str:
        """Find the key of what a property refers to. Empty if that is not known.

        With `of_attribute`, an unknown attribute stands for its resource.
        """

    async def require(self, constraint: str, name: str, *path: str | int) -> None:
        """Note a problem at this property unless the cloud has what it names, or the plan creates it."""

    async def without_own_names(self, schema: Schema, properties: Values, old: Resource | None) -> Values:
        """Put `Unknown` in place of the names that the plan may create, and `require` them. Unchanged properties stay."""

    def now_s(self) -> float:
        """Return the time."""


class Resource(Cloud, Protocol):
    """One creation of a resource. A replacement is another one, with another id."""

    id: str
    """A UUID; for an external resource, its `external_id`."""
    name: str
    stack_id: str
    stack_name: str
    default_name: str
    """`STACK-RESOURCE-SUFFIX`, for what the template does not name. Valid as the name of a host or bucket."""
    properties: Values
    data: Values
    """What the type has saved."""

    @property
    def service_url(self) -> str:
        """The root of the HTTP service, for links."""

    def part_id(self, key: str) -> str:
        """Return the UUID for one of this resource's parts. It follows from `id` and the key, so a retry gets the same."""

    def is_protected(self, other_id: str) -> bool:
        """Tell whether the stack has that resource as an external one, or under another deletion policy than `Delete`."""


class Step(Resource, Protocol):
    """A resource while the engine changes it. `properties` are the wanted ones, and hold no `Unknown`."""

    update_policy: Values
    deletion_policy: str
    may_destroy_data: bool
    """The user has agreed to lose this resource's data, or deletes the whole stack."""
    group_id: str
    """The id of the nearest scaling group above it, or empty."""
    predecessor_id: str
    """During a creation: the id of the resource that it replaces, or empty."""
    predecessor_data: Values
    """What that resource has saved."""
    operation: int
    """The number of the stack's last operation. A restart and a rollback keep it."""
    is_rollback: bool

    is_unattended: bool
    """`request_update` has started it, and no user."""
    template_digest: str
    """For groups: it changes with the files and the environment that decide what a member is."""

    def signal_url(self) -> str:
        """Return the URL that signals this resource alone. It works once it is recorded as `signal_url_attribute`."""

    async def metadata_address(self, *, of_all_guests: bool) -> str:
        """Return the metadata service's address; empty unless it serves some of the cloud's guests, or all if asked."""

    async def read_members(self, names: Collection[str] | None = None) -> Mapping[str, MemberState]:
        """Read the health and zones of this group's members from the cloud: those with these names, or all."""

    def now_s(self) -> float: ...

    def random_bytes(self, count: int) -> bytes: ...

    async def save(self, **data: Any) -> None:
        """Commit these keys of `data`, sealed. They are JSON values."""

    async def compute(self, work: Callable[[], T]) -> T:
        """Run pure work whose cost depends on the properties. It calls `hot.pacing.pace`, and may be started twice."""

    async def parse(self, function: Callable[..., T], *arguments: object, what: str) -> T:
        """Call a module-level function as `compute` does, but in a worker process if it is expensive."""

    async def until(self, poll: Callable[[], Awaitable[T | None]]) -> T:
        """Poll with growing pauses until the result is not None. The stack's timeout ends it."""

    async def data_of(self, reference: str) -> Values:
        """Return the present `data` of the project's stack resource that has this reference. Raises ResourceFailed."""

    async def apply_members(self, members: Mapping[str, Member | None]) -> Mapping[str, tuple[Schema, Outcome]]:
        """Make the nested stack, which has this resource's id, consist of these members. Raises ResourceFailed.

        None leaves a member as it is. The absent ones are deleted last.
        """


class Signalled(Protocol):
    """A resource within the one transaction of a signal."""

    type: Schema
    properties: Values
    data: Values
    now_s: float
    is_busy: bool
    """It is being changed, or waits for that."""

    def save(self, **data: Any) -> None:
        """Merge these keys into `data`. They are stored only if the signal is accepted."""

    def other(self, reference: str) -> Signalled:
        """Return the project's stack resource that has this reference. Raises RequestError."""

    def request_update(self) -> None:
        """Have the engine call `update` on this resource alone, with unchanged properties."""


class ResourceType(Schema):
    """A type has no state: one instance serves all stacks. Its docstring is its description for users."""

    is_scaling_group = False
    """Its members come and go, so removing one needs no consent. Their data is kept instead."""
    destroys_only_on_request = False
    """Deleting it destroys only data that one of its properties has given up."""
    is_link = False
    """Two with equal properties are the same thing in the cloud, so renaming one in the template keeps it."""
    outlives_rollback = False
    """Its data needs consent even if the same operation has created it."""
    changes_attributes: Mapping[str, tuple[str, ...]] = {}
    """By property: the attributes that its update in place can change, besides the one of its own name."""
    signal_url_attribute = ""
    """The attribute that has its signal URL. Without one, it takes no signals that way."""
    has_large_data = False
    """Its `data` is large, and is read only by `signal` and through `data_of`. Elsewhere it appears empty."""

    def affected_attributes(self, changed: Set[str]) -> set[str]:
        """Return the attributes that an update in place of these properties can change.

        A plan takes them as unknown. The engine keeps the values of all others.
        """
        return {each for name in changed for each in (name, *self.changes_attributes.get(name, ()))}

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return those of the `changed` properties that force a replacement. Raises BadProperty for an impossible change."""
        known = self.properties or {}
        return {name for name in changed if name in known and known[name].on_change == "replace"}

    def effect(self, new: Values, changed: Set[str], *, is_replaced: bool) -> str:
        """Return what a plan must warn of in this change, such as a restart; empty if there is nothing."""
        return ""

    def predict(self, properties: Values) -> Outcome | None:
        """Return the outcome if it follows from the properties alone, and otherwise None."""
        return None

    def outcome(self, members: Mapping[str, tuple[Schema, Outcome]], data: Values) -> Outcome:
        """Return a group's outcome, which follows from the outcomes of its members. Other types don't use it."""
        return Outcome()

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Return the quota and room that a creation takes, or an update of `old` in place.

        Raises BadProperty if the cloud would refuse it.
        """
        return Demand()

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft what a creation changes in networks, or an update of `old`. Any property may be unknown."""
        return ()

    def held_ports(self, resource: Resource) -> Collection[str]:
        """Return the ids of the ports that it gives up when it leaves, if the cloud does not know them as its own."""
        return ()

    async def data_at_risk(self, resource: Resource) -> str:
        """Describe the data that deleting it would destroy, such as `volume db of 20 GiB`. Empty if there is none."""
        return ""

    async def deleted_along(self, resource: Resource) -> Collection[str]:
        """Return the ids of the other resources that the cloud deletes with it."""
        return ()

    def data_dropped(self, old: Values, new: Values, secret: Collection[str]) -> str:
        """Describe the data that an update in place would destroy, which needs consent. Empty if there is none.

        A rollback must leave that data. The text shows nothing of the `secret` properties.
        """
        return ""

    def refusal_to_destroy(self, properties: Values) -> str:
        """Return why it can't be deleted while it has data, even with consent. Empty if it can."""
        return ""

    async def create(self, step: Step) -> Outcome:
        """Create the resource, or finish an earlier try. Return its outcome once it is usable."""
        return self.predict(step.properties) or Outcome()

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Set the `changed` properties. After a failure or an outside change, the resource may differ from `old`."""
        return await self.create(step)

    async def delete(self, step: Step) -> None:
        """Delete the resource, and return once it is gone, also if it never existed. The engine deletes a nested stack."""

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read it from the cloud. None if it is gone."""
        return last

    async def release(self, step: Step, successor: Values) -> None:
        """Before a replacement is created, give up what both can't have: a port, an address, an attachment."""

    async def reclaim(self, step: Step) -> None:
        """Undo `release`, because the resource stays after all. Its replacement has released them by now."""

    async def suspend(self, step: Step) -> None:
        """Stop the resource until `resume`, because its stack is suspended. Most types do nothing."""

    async def resume(self, step: Step) -> None:
        """Undo `suspend`."""

    def signal(self, resource: Signalled, body: Values) -> str:
        """Take a signal, and return the text of its event. Raises RequestError."""
        raise RequestError(f"a resource of type {self.name} takes no signals")
