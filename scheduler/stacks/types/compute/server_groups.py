"""Server groups."""

from __future__ import annotations

from typing import Final

from scheduler.errors import ErrorKind, ServiceError
from scheduler.placement.request import Policy
from scheduler.requests.servers import CreateGroup, DeleteGroup, ListGroups
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Outcome, Resource, ResourceType, Step
from scheduler.stacks.types.lookups import or_none


class ServerGroup(ResourceType):
    """Keeps servers together or apart. A server joins it with `scheduler_hints: {group: ...}`."""

    name = "OS::Nova::ServerGroup"
    properties = {
        "name": Property("string", "Its name. If another group has that name, a suffix is added."),
        "policies": Property(
            "list",
            "One policy.",
            default=[Policy.ANTI_AFFINITY.value],
            items=Property(allowed=tuple(each.value for each in Policy)),
        ),
        "rules": Property(
            "map",
            "Limits of anti-affinity.",
            fields={"max_server_per_host": Property("integer", "Only 1 is supported.", allowed=(1,))},
        ),
    }

    def validate(self, properties: Values) -> None:
        """Check that there is exactly one policy. Raises BadProperty."""
        if isinstance(properties["policies"], list) and len(properties["policies"]) != 1:
            raise BadProperty("a server group has one policy: write [anti-affinity], for example", "policies")

    async def create(self, step: Step) -> Outcome:
        """Create the group. If its name is taken, add a suffix from its id."""
        name = step.properties["name"] or step.default_name
        (policy,) = step.properties["policies"]
        try:
            await step.ask(CreateGroup(name, step.project, policy, id=step.id))
        except ServiceError as error:
            if error.kind is not ErrorKind.CONFLICT:  # templates rely on names that may repeat, as in Nova
                raise
            await step.ask(CreateGroup(f"{name[:54]}-{step.id[-8:]}", step.project, policy, id=step.id))
        return Outcome()

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteGroup(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return an empty outcome if the group still exists, else None. It compares nothing."""
        groups = await resource.ask(ListGroups(resource.project, resource.id))
        return Outcome() if groups else None


TYPES: Final = (ServerGroup(),)
