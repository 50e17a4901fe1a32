"""Asks the cloud whether it would allow the changes of a plan, and collects the problems."""

from __future__ import annotations

from typing import Any, Final, TypeVar

from scheduler.errors import ErrorKind, SchedulerError, ServiceError
from scheduler.requests.base import Request
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.schema import BadProperty, Schema, Unknown, Values
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.planning.room import shortages
from scheduler.stacks.resource_type import Cloud, Demand, Resource, ResourceType

T = TypeVar("T")
PROBLEMS_MAX: Final = 50


class CloudPreview:
    """The `Preview` of one plan. `creations` and `demands` are by the paths of resources."""

    def __init__(self, cloud: Cloud) -> None:
        self.project, self._cloud = cloud.project, cloud
        self.predecessor_id = ""
        self.creations: dict[str, tuple[Schema, Values]] = {}
        self.demands: dict[str, Demand] = {}
        self.known_demands: dict[str, Demand] = {}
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

    def planned(self, reference: object) -> tuple[Schema, Values] | None:
        return (
            self.creations.get(reference.resource)
            if isinstance(reference, Unknown) and reference.is_reference
            else None
        )

    async def check(self, scope: Scope[ResourceType], name: str, properties: Values, old: Resource | None) -> None:
        """Note what a creation takes, or an update of `old`. Raises ServiceError if the cloud can't tell now."""
        if kind := scope.resources[name].type:
            try:
                self.demands[scope.path + name] = await kind.demand(self, properties, old)
            except (BadProperty, ServiceError, SchedulerError) as error:
                if isinstance(error, ServiceError) and error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE):
                    raise
                self.refuse(
                    scope.locate(name, error if isinstance(error, BadProperty) else BadProperty(str(error)), properties)
                )

    def refuse(self, error: TemplateError | str) -> None:
        """The members of a group share their mistakes, and each is named once."""
        self._problems[str(error)] = None

    async def problems(self) -> tuple[str, ...]:
        found = [*self._problems, *(f"{path}: {text}" for path, text in await shortages(self._cloud, self.demands))]
        more = [f"and {len(found) - PROBLEMS_MAX} more"] if len(found) > PROBLEMS_MAX else []
        return (*found[:PROBLEMS_MAX], *more)


def _key(request: Request[Any]) -> object:
    try:
        hash(request)
    except TypeError:
        return type(request), repr(vars(request))
    return request
