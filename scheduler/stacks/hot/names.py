"""Finds the names in a resource's properties, some of which stand for what the stack itself creates."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from scheduler.stacks.hot.errors import Path
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import Property, Schema, Values

CONSTRAINT_OF: Final = {
    "OS::Cinder::Volume": "cinder.volume",
    "OS::Glance::WebImage": "glance.image",
    "OS::Neutron::Net": "neutron.network",
    "OS::Neutron::Port": "neutron.port",
    "OS::Neutron::ProviderNet": "neutron.network",
    "OS::Neutron::Router": "neutron.router",
    "OS::Neutron::SecurityGroup": "neutron.security_group",
    "OS::Neutron::Subnet": "neutron.subnet",
    "OS::Neutron::SubnetPool": "neutron.subnetpool",
    "OS::Nova::Server": "nova.server",
    "OS::Nova::ServerGroup": "nova.server_group",
    "OS::Octavia::Listener": "octavia.listener",
    "OS::Octavia::LoadBalancer": "octavia.loadbalancer",
    "OS::Octavia::Pool": "octavia.pool",
}
"""The types whose resources a template can also refer to by their names, with the constraint of such a property."""


def names_in(schema: Schema, properties: Values) -> Iterator[tuple[str, str, Path]]:
    """Yield the constraint, the name or id, and the path of each reference to the cloud."""
    return references(Property("map", fields=schema.properties), properties, ())


def references(field: Property, value: Any, path: Path) -> Iterator[tuple[str, str, Path]]:
    """Yield the constraint, the name or id, and the path of each reference to the cloud within one property's value."""
    if isinstance(value, str) and value and field.refers_to:
        yield field.refers_to, value, path
    elif isinstance(value, list):
        items = field if field.refers_to else field.items
        if items:
            for index, each in enumerate(paced(value)):
                yield from references(items, each, (*path, index))
    elif isinstance(value, dict) and field.fields:
        for key, each in value.items():
            if each and isinstance(each, str | list | dict) and key in field.fields:
                yield from references(field.fields[key], each, (*path, key))


def with_values(properties: Values, new: Mapping[Path, object]) -> Values:
    """Return the properties with other values at these paths. What does not change is shared."""
    around = {path[:length] for path in new for length in range(len(path))}

    def changed(value: Any, at: Path) -> Any:
        """Return the value at `at`, with the new values inside it."""
        if at not in around:
            return new.get(at, value)
        if isinstance(value, list):
            return [changed(each, (*at, index)) for index, each in enumerate(value)]
        return {key: changed(each, (*at, key)) for key, each in value.items()}

    found: Values = changed(properties, ())
    return found
