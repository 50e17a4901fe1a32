"""Asks the cloud whether it would allow the changes of a plan, and collects the problems.

Each change is checked alone as the plan reaches it. Quotas, room and networks are checked at the end, for all together.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.networks.trial.present import PLANNED
from scheduler.requests.base import Request
from scheduler.requests.networks import CheckWiring
from scheduler.stacks.hot.errors import Path, TemplateError
from scheduler.stacks.hot.names import CONSTRAINT_OF, names_in, with_values
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Schema, Unknown, Values
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.planning.room import shortages
from scheduler.stacks.planning.wiring import PlannedWiring
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import Cloud, Demand, Resource, ResourceType
from scheduler.stacks.types.lookups import UUID, resolve

T = TypeVar("T")
PROBLEMS_MAX: Final = 50
SPARE_CHECKS_MAX: Final = 10
"""The groups whose spares are checked. Each takes a trial of the whole plan."""
_TRANSIENT: Final = (ErrorKind.BUSY, ErrorKind.UNAVAILABLE)


@dataclass(frozen=True, slots=True)
class _Checked:
    """A resource that the checks of the whole plan may find fault with."""

    scope: Scope[ResourceType]
    name: str
    properties: Values

    def locate(self, error: BadProperty) -> TemplateError:
        return self.scope.locate(self.name, error, self.properties)


class CloudPreview:
    """The `Preview` of one plan. `creations` and `demands` are by the paths of resources.

    `spares` has, for each rolling update, the paths of its spare members' resources.
    """

    def __init__(self, cloud: Cloud, now_s: Callable[[], float]) -> None:
        self.project, self._cloud = cloud.project, cloud
        self._now_s = now_s
        self.predecessor_id = ""
        self.key = ""
        self.creations: dict[str, tuple[Schema, Values]] = {}
        self.demands: dict[str, Demand] = {}
        self.known_demands: dict[str, Demand] = {}
        self.wiring = PlannedWiring()
        self.spares: dict[str, set[str]] = {}
        self._checked: dict[str, _Checked] = {}
        self._keys: dict[str, str] = {}
        self._names: dict[tuple[str, str | None], list[str]] = {}
        """The paths of what the plan creates or renames, by constraint and name. None is a name that is not known yet."""
        self._found: dict[tuple[str, str], str | ServiceError] = {}
        self._missing: dict[str, list[tuple[str, str, BadProperty]]] = {}
        self._path = ""
        self._answers: dict[object, Any] = {}
        self._problems: dict[str, None] = {}

    async def ask(self, request: Request[T]) -> T:
        assert request.is_read, f"a plan must not send {type(request).__name__}"
        key = _key(request)
        if key not in self._answers:
            try:
                self._answers[key] = await self._cloud.ask(request)
            except ServiceError as error:
                self._answers[key] = error
        answer: T | ServiceError = self._answers[key]
        if isinstance(answer, ServiceError):
            raise answer.with_traceback(None)
        return answer

    def now_s(self) -> float:
        return self._now_s()

    def planned(self, reference: object) -> tuple[Schema, Values] | None:
        return (
            self.creations.get(reference.resource)
            if isinstance(reference, Unknown) and reference.is_reference
            else None
        )

    async def key_of(self, constraint: str, value: object, *, of_attribute: bool = False) -> str:
        if isinstance(value, Unknown):
            return self._keys.get(value.resource, "") if value.is_reference or of_attribute else ""
        if not value or not isinstance(value, str) or self._may_be_planned(constraint, value):
            return ""
        found = await self._look_up(constraint, value)
        return found if isinstance(found, str) else ""

    async def require(self, constraint: str, name: str, *path: str | int) -> None:
        if constraint not in CONSTRAINT_OF.values():
            return
        if isinstance(found := await self._look_up(constraint, name), ServiceError):
            self._missing.setdefault(self._path, []).append((constraint, name, BadProperty(str(found), *path)))

    async def without_own_names(self, schema: Schema, properties: Values, old: Resource | None) -> Values:
        changed = {key: each for key, each in properties.items() if not old or old.properties.get(key) != each}
        unknowns: dict[Path, Unknown] = {}
        async for constraint, name, at in in_turns(names_in(schema, changed)):
            if constraint not in CONSTRAINT_OF.values() or UUID.fullmatch(name):
                continue
            if paths := self._names.get((constraint, name)):
                unknowns[at] = Unknown(paths[0], True)
            elif isinstance(await self._look_up(constraint, name), ServiceError):
                # A part of the plan that comes later may create it, so `problems` decides.
                unknowns[at] = UNKNOWN
                await self.require(constraint, name, *at)
        return with_values(properties, unknowns)

    async def _look_up(self, constraint: str, name: str) -> str | ServiceError:
        if (constraint, name) not in self._found:
            try:
                self._found[constraint, name] = await resolve(self, constraint, name)
            except ServiceError as error:
                if error.kind in _TRANSIENT:
                    raise
                self._found[constraint, name] = error
        return self._found[constraint, name]

    def _may_be_planned(self, constraint: str, name: str, for_path: str = "") -> bool:
        """Tell whether the plan may give this name to a resource. The one at `for_path` does not count."""
        if UUID.fullmatch(name):
            return False
        paths = (path for key in (name, None) for path in self._names.get((constraint, key), ()))
        return any(path != for_path for path in paths)

    async def check(
        self,
        scope: Scope[ResourceType],
        name: str,
        properties: Values,
        old: Resource | None,
        *,
        is_certain: bool = True,
        has_begun: bool = False,
    ) -> None:
        """Note what a creation takes, or an update of `old`. Raises ServiceError if the cloud can't tell now.

        A creation that `has_begun` has its room, and perhaps its addresses.
        """
        if (kind := scope.resources[name].type) is None:
            return
        self._path = path = scope.path + name
        self.key = self._keys[path] = old.id if old else PLANNED + path
        self._checked[path] = checked = _Checked(scope, name, properties)
        try:
            if not has_begun:
                self.demands[path] = await kind.demand(self, properties, old)
        except (BadProperty, ServiceError, SchedulerError) as error:
            _raise_if_transient(error)
            self.add_problem(checked.locate(error if isinstance(error, BadProperty) else BadProperty(str(error))))
        is_sound = is_certain and path in self.demands
        if not is_sound:
            self._missing.pop(path, None)
        try:
            self.wiring.add(path, await kind.wiring(self, properties, old), is_certain=is_sound)
        except (BadProperty, ServiceError, SchedulerError) as error:  # `demand` or the engine words it
            _raise_if_transient(error)
            self.wiring.is_complete = False
        if not (self.wiring.drafts.get(path) or path in self._missing):
            del self._checked[path]
        given = properties.get("name")
        is_renamed = not (old and old.properties.get("name") == given)
        if given and is_renamed and kind.name in CONSTRAINT_OF:
            key = CONSTRAINT_OF[kind.name], given if isinstance(given, str) else None
            self._names.setdefault(key, []).append(path)

    def add_problem(self, error: TemplateError | str) -> None:
        """The members of a group share their mistakes, and each is named once."""
        self._problems[str(error)] = None

    async def problems(self) -> tuple[str, ...]:
        """Make the checks of the whole plan, and return all that was found."""
        async for path, missing in in_turns(self._missing.items() if self.wiring.is_complete else ()):
            for constraint, name, error in missing:
                if not self._may_be_planned(constraint, name, path):
                    self.add_problem(self._checked[path].locate(error))
        all_spares = {path for paths in self.spares.values() for path in paths}
        found = await self._check_together(all_spares)
        # Groups may roll one after the other, so each one's spares are tried without the others'.
        for group, own in list(self.spares.items())[:SPARE_CHECKS_MAX] if not found else ():
            for text in await self._check_together(all_spares - own):
                found.append(f"{text} (with the spares that the rolling update of {group} needs for min_in_service)")
        found = list(dict.fromkeys([*self._problems, *found]))
        more = [f"and {len(found) - PROBLEMS_MAX} more"] if len(found) > PROBLEMS_MAX else []
        return (*found[:PROBLEMS_MAX], *more)

    async def _check_together(self, left_out: Collection[str]) -> list[str]:
        demands = {path: each for path, each in self.demands.items() if path not in left_out}
        found = [f"{path}: {text}" for path, text in await shortages(self._cloud, demands)]
        wiring = self.wiring.without(left_out)
        findings = await self._cloud.ask(CheckWiring(self.project, wiring)) if wiring.draft_count else ()
        texts: dict[str, None] = {}
        async for each in in_turns(findings):
            texts[str(self._checked[each.label].locate(BadProperty(each.text)))] = None
        shown = [await self._without_secrets(text) for text in list(texts)[:PROBLEMS_MAX]]
        return found + shown + list(texts)[PROBLEMS_MAX:]

    async def _without_secrets(self, text: str) -> str:
        """A finding can quote the block or the name of another resource."""
        async for path, drafts in in_turns(self.wiring.drafts.items()):
            if drafts:
                each = self._checked[path]
                secret = each.scope.resources[each.name].secret & {"cidr", "gateway_ip"}
                text = without_secrets(text, each.properties, secret) if secret else text
        return text


def _raise_if_transient(error: Exception) -> None:
    if isinstance(error, ServiceError) and error.kind in _TRANSIENT:
        raise error


def _key(request: Request[Any]) -> object:
    try:
        hash(request)
    except TypeError:
        return type(request), repr(vars(request))
    return request
