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
    known = {"description": DESCRIPTION, **fields}
    return updatable("map", "Further fields of the Network API.", fields=known)


def shown(names: str) -> dict[str, str]:
    """Attributes that the resource's own API explains."""
    return dict.fromkeys(names.split(), "As the resource's API shows it.")


def notes_of(settings: Values) -> Notes:
    return Notes(settings["description"], as_tuple(settings.get("tags")))


def as_tuple(items: list[Any] | None, convert: Callable[[Any], Any] = str) -> tuple[Any, ...] | None:
    return None if items is None else tuple(map(convert, items))


def route_of(route: Values) -> tuple[str, str]:
    return route["destination"], route["nexthop"]


def one_line(text: str) -> str:
    """Templates often fold a description over several lines."""
    return " ".join(text.split())


@contextmanager
def blaming(*path: str | int) -> Iterator[None]:
    """Report a refusal by the service's own checks as a mistake in this property."""
    try:
        yield
    except SchedulerError as error:
        raise BadProperty(str(error), *path) from None


def has_changed(old: Resource | None, properties: Values, *names: str) -> bool:
    """Whether it is a creation, or one of these properties changes."""
    return old is None or any(old.properties.get(name) != properties.get(name) for name in names)


async def offer_of(cloud: Cloud) -> NetworkOffer:
    return await cloud.ask(ShowNetworkOffer(cloud.project))


async def first(cloud: Cloud, request: Request[tuple[T, ...]]) -> T | None:
    return next(iter(await cloud.ask(request)), None)


async def _with_ids(cloud: Cloud, schema: Property, value: Any, tolerated: tuple[ErrorKind, ...]) -> Any:
    if schema.refers_to and isinstance(value, str) and not UUID.fullmatch(value):  # the service checks an id's owner
        with ignoring(*tolerated):
            return await resolve(cloud, schema.refers_to, value)
    if schema.items and isinstance(value, list):
        return [await _with_ids(cloud, schema.items, each, tolerated) for each in value]
    if schema.fields and isinstance(value, dict):
        return {
            key: value.get(key) and await _with_ids(cloud, each, value[key], tolerated)
            for key, each in schema.fields.items()
        }
    return value


def is_decided(schema: Property, value: Any) -> bool:
    """Whether only references to other resources are still unknown in the value."""
    if schema.items and isinstance(value, list):
        return all(is_decided(schema.items, each) for each in value)
    if schema.fields and isinstance(value, dict):
        return all(is_decided(schema.fields[key], each) for key, each in value.items() if each)
    return bool(schema.refers_to) or not first_unknown(value)


class NetworkType(ResourceType):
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
        """Raises BadProperty or SchedulerError. Only references may be unknown, and names are not resolved."""

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """As `check`, for what depends on the cloud."""

    async def read(self, resource: Resource) -> Values | None:
        """Its attributes, or None if it is gone."""
        raise NotImplementedError

    async def make(self, step: Step, settings: Values) -> None:
        raise NotImplementedError

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """`changes` is a `Changes`."""
        await self.make(step, settings)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """The differences that `compared` can't find."""
        return {}

    def clashes(self, found: Values, successor: Values) -> bool:
        """Whether a replacement with these settings can't exist beside it."""
        return False

    async def give_way(self, step: Step, found: Values, successor: Values) -> None:
        """Give up what clashes."""
        await self.delete(step)

    # ------------------------------------------------------------------------------------------------------ settings

    def merged(self, properties: Values) -> dict[str, Any]:
        specs = properties.get("value_specs") or {}
        specs = dict.fromkeys(self._specs, specs) if isinstance(specs, Unknown) else specs
        given = {key: each for source in (properties, specs) for key, each in source.items() if each is not None}
        if isinstance(given.get("description"), str):
            given["description"] = one_line(given["description"])
        return {key: given.get(key, each.default) for key, each in self._fields.items()}

    async def settings(self, cloud: Cloud, properties: Values, name: str = "", *, strict: bool = False) -> Values:
        """Unless `strict` is set, a name that can't be resolved stays."""
        tolerated = () if strict else (ErrorKind.NOT_FOUND, ErrorKind.CONFLICT)
        found: dict[str, Any] = await _with_ids(cloud, self._schema, self.merged(properties), tolerated)
        return found | {"name": found["name"] or name} if "name" in found else found

    async def _wanted(self, step: Step) -> Values:
        _check_owner(step, step.properties)
        return await self.settings(step, step.properties, step.default_name, strict=True)

    # -------------------------------------------------------------------------------------------------- the contract

    def validate(self, properties: Values) -> None:
        if not is_decided(self._schema, dict(properties)):
            return
        settings = self.merged(properties)
        for key in filter(settings.get, ("name", "description")):
            with blaming(key):
                check_text(key, settings[key])
        if settings.get("tags"):
            with blaming("tags"):
                check_tags(settings["tags"])
        with blaming():
            self.check(settings)

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        before, after = self.merged(old), self.merged(new)
        fixed = {key for key, each in self._fields.items() if each.on_change == "replace" and before[key] != after[key]}
        return {key if key in changed else "value_specs" for key in fixed}

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        _check_owner(preview, properties)
        await self._require_references(preview, properties, old)
        if is_decided(self._schema, dict(properties)):
            with blaming():
                await self.foresee(preview, await self.settings(preview, properties), old)
        return Demand(dict.fromkeys(() if old else self.quotas, 1))

    async def _require_references(self, preview: Preview, properties: Values, old: Resource | None) -> None:
        """The template's own check passes a name that any of its resources has, and an id that comes from one."""
        for name, schema in self.properties.items():
            value = properties.get(name)
            if schema.refers_to and value and isinstance(value, str) and not (old and old.properties[name] == value):
                await preview.require(schema.refers_to, value, name)

    async def create(self, step: Step) -> Outcome:
        await self.make(step, await self._wanted(step))
        return await self._outcome(step)

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        settings, keys = await self._wanted(step), {*changed, *(self._specs if "value_specs" in changed else ())}
        await self.change(step, settings, Changes(settings, keys))
        return await self._outcome(step)

    async def _outcome(self, step: Step) -> Outcome:
        if (found := await self.read(step)) is None:
            raise ResourceFailed("it was deleted outside the stack")
        return Outcome(found, found.get("id", ""))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        if (found := await self.read(resource)) is None:
            return None
        settings = await self.settings(resource, resource.properties, resource.default_name)
        keys = [key for key in ("name", "description", "tags", "admin_state_up", *self.compared) if key in found]
        wanted = {**settings, "tags": sorted({*settings["tags"]})} if "tags" in settings else settings
        actual = {key: found[key] for key in keys} | {"qos_policy": found.get("qos_policy_id") or ""}
        drift = differences(wanted, actual) | self.drift(settings, found)
        if specs := [f"{key}: {drift.pop(key)}" for key in list(drift) if key not in self.properties]:
            drift["value_specs"] = "; ".join(specs)
        return Outcome(found, found.get("id", ""), differences=drift)

    async def release(self, step: Step, successor: Values) -> None:
        found, successor = await self.read(step), await self.settings(step, successor)
        if found is not None and self.clashes(found, successor):
            check_not_retained(step)
            await step.save(released=step.data.get("released") or found)
            await self.give_way(step, found, successor)

    async def reclaim(self, step: Step) -> None:
        if before := step.data.get("released"):
            await self.restore(step, await self._wanted(step), before)
            await step.save(released=None)

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Undo `give_way`. `before` are the attributes that it had."""
        await self.make(step, settings)


class Changes(dict[str, Any]):
    """The settings that change. Any other reads as None, which requests take for "stays as it is"."""

    def __init__(self, settings: Values, keys: Set[str]) -> None:
        super().__init__((key, each) for key, each in settings.items() if key in keys)

    def __missing__(self, key: str) -> None:
        return None


def _check_owner(cloud: Cloud, properties: Values) -> None:
    if isinstance(owner := properties.get("tenant_id"), str) and owner not in ("", cloud.project):
        raise BadProperty("a stack creates resources only in its own project; leave tenant_id out", "tenant_id")
