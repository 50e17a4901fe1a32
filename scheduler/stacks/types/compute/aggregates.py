"""Host aggregates."""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from scheduler.answers.hosts import AggregateDetails
from scheduler.lifecycle.servers.labels import Labels
from scheduler.requests.hosts import CreateAggregate, DeleteAggregate, ListAggregates, SetAggregate
from scheduler.stacks.hot.schema import Property, Values
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.compute import steps
from scheduler.stacks.types.lookups import ANY_ZONE, differences, or_none


class HostAggregate(ResourceType):
    """A set of hosts that flavors can ask for by its metadata. For administrators."""

    name = "OS::Nova::HostAggregate"
    needs_format_5 = True
    properties = {
        "name": Property("string", "Its name.", required=True, on_change="update"),
        "availability_zone": Property(
            "string", "An existing zone, in which all its hosts must be.", on_change="update", synonyms=ANY_ZONE
        ),
        "hosts": Property("list", "The names of its hosts.", default=[], items=Property(), on_change="update"),
        "metadata": Property("map", "Keys and values.", default={}, on_change="update", has_text_values=True),
    }

    def validate(self, properties: Values) -> None:
        """Check the aggregate's metadata. Raises BadProperty."""
        steps.check_metadata(properties)

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that the stack's user is an administrator. An aggregate counts toward no quota."""
        await preview.ask(ListAggregates())  # only an administrator may
        return Demand()

    async def create(self, step: Step) -> Outcome:
        """Create the aggregate unless it exists, and then give it its zone, metadata and hosts."""
        if await _read(step) is None:
            await step.ask(CreateAggregate(step.properties["name"], id=step.id))
        return await self.update(step, {}, set())

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Give the aggregate the name, zone, metadata and hosts of its properties. Hosts leave first, and join last."""
        given = step.properties
        found = await _read(step)
        if found is None:
            raise ResourceFailed("it was deleted outside the stack")
        present = {host.name for host in found.hosts}
        for name in sorted(present - set(given["hosts"])):
            await step.ask(SetAggregate(step.id, remove_host=name))
        labels = Labels(metadata=steps.metadata_of(given), clear_metadata=True)
        await step.ask(SetAggregate(step.id, given["name"], given["availability_zone"] or "", labels=labels))
        for name in sorted(set(given["hosts"]) - present):
            await step.ask(SetAggregate(step.id, add_host=name))
        return Outcome()

    async def delete(self, step: Step) -> None:
        """Remove the aggregate's hosts, and then delete it."""
        if found := await _read(step):
            for host in found.hosts:
                await step.ask(SetAggregate(step.id, remove_host=host.id))
            await or_none(step.ask(DeleteAggregate(step.id)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the aggregate, and compare its name, hosts and metadata with the properties. None if it is gone."""
        found = await _read(resource)
        if found is None:
            return None
        given = resource.properties
        wanted = {"name": given["name"], "hosts": set(given["hosts"]), "metadata": steps.metadata_of(given)}
        hosts = {host.name for host in found.hosts}
        actual = {"name": found.record.name, "hosts": hosts, "metadata": dict(found.record.metadata)}
        return Outcome(differences=differences(wanted, actual))


async def _read(resource: Resource) -> AggregateDetails | None:
    """Return the aggregate that has the resource's id, or None."""
    for each in await resource.ask(ListAggregates()):
        if each.record.id == resource.id:
            return each
    return None


TYPES: Final = (HostAggregate(),)
