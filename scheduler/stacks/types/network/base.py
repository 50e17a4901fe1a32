"""What the network types share.

Problem: eighteen types each resolve names, merge `value_specs`, read themselves back and compare.

Idea: a type says how it is read, made and changed, from *settings*: its properties with `value_specs` merged in, ids in
place of names, and its default name. Its attributes are what Neutron or Octavia would show. A setting has drifted if the
attribute of its name differs.

Invariant: deletion resolves no name, because a name may mean another resource by then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, TypeVar

from scheduler.answers.networks import NetworkOffer
from scheduler.errors import ErrorKind, SchedulerError
from scheduler.networks.operations.notes import Notes, check_tags, check_text
from scheduler.requests.base import Request
from scheduler.requests.networks import ShowNetworkOffer
from scheduler.stacks.hot.schema import BadProperty, Property, Unknown, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import UUID, check_not_retained, differences, ignoring, resolve

T = TypeVar("T")


updatable = partial(Property, on_change="update")
NAME: Final = updatable("string", "Its name; by default one made from the names of stack and resource.")
DESCRIPTION: Final = updatable("string", "What it is for.", default="")
TAGS: Final = updatable("list", "Its tags.", default=[], items=Property())
ENABLED: Final = updatable("boolean", "Whether it carries traffic.", default=True)
OWNER: Final = updatable("string", "Only the stack's own project.")
QOS_POLICY: Final = updatable("string", "Its QoS policy.", default="", refers_to="neutron.qos_policy")
ROUTE: Final = Property("map", fields={"destination": Property(required=True), "nexthop": Property(required=True)})


def value_specs(fields: Mapping[str, Property]) -> Property:
    """Declare the property `value_specs`: a map with `description` and these further fields of the Network API."""
    known = {"description": DESCRIPTION, **fields}
    return updatable("map", "Further fields of the Network API.", fields=known)


def api_attributes(names: str) -> dict[str, str]:
    """Declare attributes, from their names separated by spaces. Their description refers to the resource's own API."""
    return dict.fromkeys(names.split(), "As the resource's API shows it.")


def notes_of(settings: Values) -> Notes:
    """Return the description and the tags in the settings, as requests take them."""
    return Notes(settings["description"], as_tuple(settings.get("tags")))


def as_tuple(items: list[Any] | None, convert: Callable[[Any], Any] = str) -> tuple[Any, ...] | None:
    """Convert each item of a list, and return them as a tuple. None stays None."""
    return None if items is None else tuple(map(convert, items))


def route_of(route: Values) -> tuple[str, str]:
    """Return the destination and the next hop of a route in a template."""
    return route["destination"], route["nexthop"]


def one_line(text: str) -> str:
    """Collapse a text's white space into single spaces. Templates often fold a description over several lines."""
    return " ".join(text.split())


@contextmanager
def at_property(*path: str | int) -> Iterator[None]:
    """Turn a SchedulerError from the block, such as a refusal by the service's checks, into a BadProperty at this path."""
    try:
        yield
    except SchedulerError as error:
        raise BadProperty(str(error), *path) from None


def has_changed(old: Resource | None, properties: Values, *names: str) -> bool:
    """Whether it is a creation, or one of these properties changes."""
    return old is None or any(old.properties.get(name) != properties.get(name) for name in names)


async def offer_of(cloud: Cloud) -> NetworkOffer:
    """Return what the cloud's networking offers the project, such as its kinds of hosts and whether a VLAN is free."""
    return await cloud.ask(ShowNetworkOffer(cloud.project))


async def first(cloud: Cloud, request: Request[tuple[T, ...]]) -> T | None:
    """Send a request for a list, and return its first item, or None if it is empty."""
    return next(iter(await cloud.ask(request)), None)


async def _with_ids(cloud: Cloud, schema: Property, value: Any, tolerated: tuple[ErrorKind, ...]) -> Any:
    """Return a value with ids in place of the names that its schema declares as references.

    A name stays if resolving it fails with one of the `tolerated` kinds of error.
    """
    if schema.refers_to and isinstance(value, str) and not UUID.fullmatch(value):  # the service checks an id's owner
        with ignoring(*tolerated):
            return await resolve(cloud, schema.refers_to, value)
    if schema.items and isinstance(value, list):
        return [await _with_ids(cloud, schema.items, each, tolerated) for each in value]
    if schema.fields and isinstance(value, dict):
        found = {}
        for key, field in schema.fields.items():
            given = value.get(key)
            found[key] = await _with_ids(cloud, field, given, tolerated) if given else given
        return found
    return value


def is_decided(schema: Property, value: Any) -> bool:
    """Whether only references to other resources are still unknown in the value."""
    if schema.items and isinstance(value, list):
        return all(is_decided(schema.items, each) for each in value)
    if schema.fields and isinstance(value, dict):
        return all(is_decided(schema.fields[key], each) for key, each in value.items() if each)
    return bool(schema.refers_to) or not first_unknown(value)


class NetworkType(ResourceType):
    """The steps of a Neutron or Octavia resource. A subclass gives `read`, `make`, `delete` and other hooks."""

    properties: Mapping[str, Property]
    quotas: tuple[str, ...] = ()
    volatile: tuple[str, ...] = ()
    """The attributes that change by themselves, so that any update may find them changed."""
    compared: tuple[str, ...] = ()
    """The settings that equal the attribute of their name, besides those that most types have."""

    def __init__(self) -> None:
        self._specs = self.properties.get("value_specs", Property()).fields or {}
        self._fields = {**self._specs, **self.properties}
        self._schema = Property("map", fields=self._fields)
        always = ("status", "updated_at", "revision_number", *self.volatile)
        own = {"value_specs": tuple(self._specs), "qos_policy": ("qos_policy_id",), **self.changes_attributes}
        self.changes_attributes = {name: (*always, *own.get(name, ())) for name in self.properties}

    # ------------------------------------------------------------------------------------------------ for subclasses

    def check(self, settings: Values) -> None:
        """Check the settings without asking the cloud. Raises BadProperty or SchedulerError.

        Only references may be unknown, and names are not resolved.
        """

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check in a plan what depends on the cloud. Raises BadProperty or SchedulerError.

        Only references may be unknown. `old` is the resource that is updated, or None for a creation.
        """

    async def read(self, resource: Resource) -> Values | None:
        """Return the resource's attributes as its API shows them, or None if it is gone."""
        raise NotImplementedError

    async def make(self, step: Step, settings: Values) -> None:
        """Create the resource in the cloud from its settings. It can be repeated."""
        raise NotImplementedError

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Update the resource in place. By default, `make` runs again.

        `settings` has all settings. `changes` is a `Changes`: it has those that change, and gives None for any other.
        """
        await self.make(step, settings)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return the differences between the settings and the attributes `found` that `compared` can't find, by property."""
        return {}

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether a replacement with the settings `successor` can't exist beside it. `found` has its own attributes."""
        return False

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Give up what the replacement needs, when `conflicts_with` says that both can't exist.

        By default, delete the resource.
        """
        await self.delete(step)

    # ------------------------------------------------------------------------------------------------------ settings

    def merged(self, properties: Values) -> dict[str, Any]:
        """Return every setting: the properties with `value_specs` merged over them, and the defaults of unset ones."""
        specs = properties.get("value_specs") or {}
        if isinstance(specs, Unknown):
            specs = dict.fromkeys(self._specs, specs)
        given = {key: each for key, each in properties.items() if each is not None}
        given |= {key: each for key, each in specs.items() if each is not None}
        if isinstance(given.get("description"), str):
            given["description"] = one_line(given["description"])
        return {key: given.get(key, each.default) for key, each in self._fields.items()}

    async def settings(self, cloud: Cloud, properties: Values, name: str = "", *, strict: bool = False) -> Values:
        """Turn properties into settings: merged, with ids in place of names, and with `name` as the default name.

        Unless `strict` is set, a name that can't be resolved stays.
        """
        tolerated = () if strict else (ErrorKind.NOT_FOUND, ErrorKind.CONFLICT)
        found: dict[str, Any] = await _with_ids(cloud, self._schema, self.merged(properties), tolerated)
        if "name" in found:
            return found | {"name": found["name"] or name}
        return found

    async def _wanted(self, step: Step) -> Values:
        """Return the settings that a step must bring about. Raises for another project's `tenant_id` or an unknown name."""
        _check_owner(step, step.properties)
        return await self.settings(step, step.properties, step.default_name, strict=True)

    # -------------------------------------------------------------------------------------------------- the contract

    def validate(self, properties: Values) -> None:
        """Check the name, the description and the tags, and run `check`, once all but references is known."""
        if not is_decided(self._schema, dict(properties)):
            return
        settings = self.merged(properties)
        for key in ("name", "description"):
            if settings.get(key):
                with at_property(key):
                    check_text(key, settings[key])
        if settings.get("tags"):
            with at_property("tags"):
                check_tags(settings["tags"])
        with at_property():
            self.check(settings)

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. A setting that changes through `value_specs` counts as that."""
        before = self.merged(old)
        after = self.merged(new)
        causes = set()
        for key, each in self._fields.items():
            if each.on_change == "replace" and before[key] != after[key]:
                causes.add(key if key in changed else "value_specs")
        return causes

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check the owner and the references, run `check_with_cloud`, and count a creation toward the type's quotas."""
        _check_owner(preview, properties)
        await self._require_references(preview, properties, old)
        if is_decided(self._schema, dict(properties)):
            with at_property():
                settings = await self.settings(preview, properties)
                await self.check_with_cloud(preview, settings, old)
        return Demand() if old else Demand(dict.fromkeys(self.quotas, 1))

    async def _require_references(self, preview: Preview, properties: Values, old: Resource | None) -> None:
        """Have the plan check that each new reference in the properties names something that exists or is planned.

        The template's own check passes a name that any of its resources has, and an id that comes from one.
        """
        for name, schema in self.properties.items():
            value = properties.get(name)
            if not (schema.refers_to and value and isinstance(value, str)):
                continue
            is_unchanged = old and old.properties[name] == value
            if not is_unchanged:
                await preview.require(schema.refers_to, value, name)

    async def create(self, step: Step) -> Outcome:
        """Make the resource from its settings, and read it back."""
        settings = await self._wanted(step)
        await self.make(step, settings)
        return await self._outcome(step)

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Apply the changed settings with `change`, and read the resource back."""
        settings = await self._wanted(step)
        keys = set(changed)
        if "value_specs" in changed:
            keys.update(self._specs)
        await self.change(step, settings, Changes(settings, keys))
        return await self._outcome(step)

    async def _outcome(self, step: Step) -> Outcome:
        """Read the resource's attributes at the end of a step. Raises ResourceFailed if it is gone."""
        found = await self.read(step)
        if found is None:
            raise ResourceFailed("it was deleted outside the stack")
        return Outcome(found, found.get("id", ""))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the resource, and report how it differs from its settings. None if it is gone."""
        found = await self.read(resource)
        if found is None:
            return None
        settings = await self.settings(resource, resource.properties, resource.default_name)
        wanted = dict(settings)
        if "tags" in settings:
            wanted["tags"] = sorted(set(settings["tags"]))
        keys = ("name", "description", "tags", "admin_state_up", *self.compared)
        actual = {key: found[key] for key in keys if key in found}
        actual["qos_policy"] = found.get("qos_policy_id") or ""
        drift = differences(wanted, actual) | self.drift(settings, found)
        by_property = {key: text for key, text in drift.items() if key in self.properties}
        if specs := [f"{key}: {text}" for key, text in drift.items() if key not in self.properties]:
            by_property["value_specs"] = "; ".join(specs)
        return Outcome(found, found.get("id", ""), differences=by_property)

    async def release(self, step: Step, successor: Values) -> None:
        """Give up what the replacement needs, if both can't exist. The attributes are saved first, for `reclaim`."""
        found = await self.read(step)
        successor = await self.settings(step, successor)
        if found is not None and self.conflicts_with(found, successor):
            check_not_retained(step)
            await step.save(released=step.data.get("released") or found)
            await self.release_conflicts(step, found, successor)

    async def reclaim(self, step: Step) -> None:
        """Restore the resource from its saved attributes, if `release` has given something up."""
        if before := step.data.get("released"):
            settings = await self._wanted(step)
            await self.restore(step, settings, before)
            await step.save(released=None)

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Undo `release_conflicts`. `before` are the attributes that it had."""
        await self.make(step, settings)


class Changes(dict[str, Any]):
    """The settings that change. Any other reads as None, which requests take for "stays as it is"."""

    def __init__(self, settings: Values, keys: Set[str]) -> None:
        super().__init__((key, each) for key, each in settings.items() if key in keys)

    def __missing__(self, key: str) -> None:
        return None


def _check_owner(cloud: Cloud, properties: Values) -> None:
    """Raise BadProperty if `tenant_id` names another project than the stack's."""
    owner = properties.get("tenant_id")
    if isinstance(owner, str) and owner not in ("", cloud.project):
        raise BadProperty("a stack creates resources only in its own project; leave tenant_id out", "tenant_id")
