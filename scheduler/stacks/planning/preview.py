"""Asks the cloud whether it would allow the changes of a plan, and collects the problems.

Problem: changes that are each allowed may not fit together, and a name that the cloud lacks may come from the same plan.

Idea: each change is checked alone as the plan reaches it. Quotas, room and networks are checked at the end, for all
together. A missing name is judged then too. The spares of rolling updates are tried one group at a time.

Invariants:
- A preview only reads. `ask` gives equal requests the same answer or error.
- A missing name is no problem if another resource of the plan may get it.
- If the cloud is busy or unavailable during a check, that is raised. It is not reported as a problem of the template.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.networks.trial.present import PLANNED
from scheduler.requests.base import Request
from scheduler.requests.networks import CheckWiring
from scheduler.requests.servers import CheckRoom
from scheduler.stacks.hot.errors import Path, TemplateError
from scheduler.stacks.hot.names import CONSTRAINT_OF, names_in, with_values
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Schema, Unknown, Values
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.planning.wiring import PlannedWiring
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import Cloud, Demand, Resource, ResourceType
from scheduler.stacks.types.lookups import UUID, resolve

T = TypeVar("T")
PROBLEMS_MAX: Final = 50
SPARE_CHECKS_MAX: Final = 10
"""How many groups have their spares checked. Each takes a trial of the whole plan."""
_TRANSIENT: Final = (ErrorKind.BUSY, ErrorKind.UNAVAILABLE)


@dataclass(frozen=True, slots=True)
class _Checked:
    """A resource that the checks of the whole plan may find fault with."""

    scope: Scope[ResourceType]
    name: str
    properties: Values

    def locate(self, error: BadProperty) -> TemplateError:
        """Return the error with its file and line in the template."""
        return self.scope.locate(self.name, error, self.properties)


class CloudPreview:
    """The `Preview` of one plan. `creations` and `demands` are by the paths of resources.

    `spares` has, for each rolling update, the paths of its spare members' resources.
    """

    def __init__(self, cloud: Cloud, now_s: Callable[[], float]) -> None:
        self.project = cloud.project
        self._cloud = cloud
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
        """Return the cloud's answer to a request that only reads.

        Equal requests get the same answer or error from a cache.
        """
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
        """Return the type and properties of the resource to be created, if `reference` is its `Unknown`; otherwise None."""
        if isinstance(reference, Unknown) and reference.is_reference:
            return self.creations.get(reference.resource)
        return None

    async def key_of(self, constraint: str, value: object, *, of_attribute: bool = False) -> str:
        """Return the key of what a property refers to: its id, or its stand-in if it is planned. Empty if that is not known.

        With `of_attribute`, an unknown attribute stands for its resource.
        """
        if isinstance(value, Unknown):
            return self._keys.get(value.resource, "") if value.is_reference or of_attribute else ""
        if not value or not isinstance(value, str) or self._may_be_planned(constraint, value):
            return ""
        found = await self._look_up(constraint, value)
        return found if isinstance(found, str) else ""

    async def require(self, constraint: str, name: str, *path: str | int) -> None:
        """Note a problem at the property `path` if the cloud lacks `name`.

        `problems` drops it if the plan creates that name.
        """
        if constraint not in CONSTRAINT_OF.values():
            return
        found = await self._look_up(constraint, name)
        if isinstance(found, ServiceError):
            self._missing.setdefault(self._path, []).append((constraint, name, BadProperty(str(found), *path)))

    async def without_own_names(self, schema: Schema, properties: Values, old: Resource | None) -> Values:
        """Return the properties with `Unknown` in place of the names that the plan may create, and `require` those names.

        Properties that are the same in `old` stay as they are.
        """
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
        """Return the id of what has this name in the cloud, or the error that says why there is none.

        Transient errors are raised.
        """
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
        """Check one resource's creation, or the update of `old`, and note its demand, its wiring and its problems.

        A creation that `has_begun` has its room, and perhaps its addresses. Raises ServiceError if the cloud can't tell now.
        """
        kind = scope.resources[name].type
        if kind is None:
            return
        path = scope.path + name
        self._path = path
        self.key = old.id if old else PLANNED + path
        self._keys[path] = self.key
        checked = _Checked(scope, name, properties)
        self._checked[path] = checked
        try:
            if not has_begun:
                self.demands[path] = await kind.demand(self, properties, old)
        except (BadProperty, ServiceError, SchedulerError) as error:
            _raise_if_transient(error)
            problem = error if isinstance(error, BadProperty) else BadProperty(str(error))
            self.add_problem(checked.locate(problem))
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
            known_name = given if isinstance(given, str) else None
            self._names.setdefault((CONSTRAINT_OF[kind.name], known_name), []).append(path)

    def add_problem(self, error: TemplateError | str) -> None:
        """Note a reason why the plan can't be applied.

        Equal ones count once, since a group's members share their mistakes.
        """
        self._problems[str(error)] = None

    async def problems(self) -> tuple[str, ...]:
        """Make the checks of the whole plan, and return the first `PROBLEMS_MAX` of all problems that were found."""
        if self.wiring.is_complete:
            async for path, missing in in_turns(self._missing.items()):
                for constraint, name, error in missing:
                    if not self._may_be_planned(constraint, name, path):
                        self.add_problem(self._checked[path].locate(error))
        all_spares = {path for paths in self.spares.values() for path in paths}
        found = await self._check_together(all_spares)
        if not found:
            # Groups may roll one after the other, so each one's spares are tried without the others'.
            for group, own in list(self.spares.items())[:SPARE_CHECKS_MAX]:
                for text in await self._check_together(all_spares - own):
                    found.append(
                        f"{text} (with the spares that the rolling update of {group} needs for min_in_service)"
                    )
        distinct = list(dict.fromkeys([*self._problems, *found]))
        shown = distinct[:PROBLEMS_MAX]
        if len(distinct) > PROBLEMS_MAX:
            shown.append(f"and {len(distinct) - PROBLEMS_MAX} more")
        return tuple(shown)

    async def _check_together(self, left_out: Collection[str]) -> list[str]:
        """Return the problems with quotas, room and networks that all changes have together, except those `left_out`."""
        demands = {path: each for path, each in self.demands.items() if path not in left_out}
        found = [f"{path}: {text}" for path, text in await _shortages(self._cloud, demands)]
        wiring = self.wiring.without(left_out)
        findings = await self._cloud.ask(CheckWiring(self.project, wiring)) if wiring.draft_count else ()
        texts: dict[str, None] = {}
        async for each in in_turns(findings):
            texts[str(self._checked[each.label].locate(BadProperty(each.text)))] = None
        shown = [await self._without_secrets(text) for text in list(texts)[:PROBLEMS_MAX]]
        return found + shown + list(texts)[PROBLEMS_MAX:]

    async def _without_secrets(self, text: str) -> str:
        """Mask the secret address blocks and gateways of all planned resources in a finding, which can quote any of them."""
        async for path, drafts in in_turns(self.wiring.drafts.items()):
            if drafts:
                each = self._checked[path]
                secret = each.scope.resources[each.name].secret & {"cidr", "gateway_ip"}
                text = without_secrets(text, each.properties, secret) if secret else text
        return text


def _raise_if_transient(error: Exception) -> None:
    """Raise the error if it says that the cloud is busy or unavailable."""
    if isinstance(error, ServiceError) and error.kind in _TRANSIENT:
        raise error


def _key(request: Request[Any]) -> object:
    """Return a hashable key for caching the answer to this request."""
    try:
        hash(request)
    except TypeError:
        return type(request), repr(vars(request))
    return request


async def _shortages(cloud: Cloud, demands: Mapping[str, Demand]) -> list[tuple[str, str]]:
    """Ask the cloud whether all demands fit together. `demands` is by the paths of resources.

    Returns a resource's path and a sentence for each quota or other cause that stands in the way.
    """
    needs = []
    need_paths = []
    counts: Counter[str] = Counter()
    first_paths: dict[str, str] = {}
    for path, demand in demands.items():
        for need in demand.needs:
            needs.append(need)
            need_paths.append(path)
        for quota, count in demand.counts.items():
            if count > 0:
                counts[quota] += count
                first_paths.setdefault(quota, path)
    if not needs and not counts:
        return []
    found = await cloud.ask(CheckRoom(cloud.project, tuple(needs), dict(counts)))
    return [(first_paths[each.quota] if each.quota else need_paths[each.index], each.text) for each in found]
