"""Makes the source that a request wants, and finds its mistakes before anything is changed."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial, wraps
from typing import Any, Final, TypeVar

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.applications.stack_source import StackSource
from scheduler.records.applications.stacks import StackRecord
from scheduler.requests.base import A, Request
from scheduler.service.service import Context
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.scopes import Bound
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import TemplateError, unknown
from scheduler.stacks.hot.mistakes import checked
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.quoting import respellings, with_quotes
from scheduler.stacks.hot.schema import BadProperty, Values
from scheduler.stacks.hot.sizes import size_of
from scheduler.stacks.hot.validation import Lookup, validate
from scheduler.stacks.planning.preview import PROBLEMS_MAX
from scheduler.stacks.state import Tree, read_source
from scheduler.stacks.types.lookups import KINDS, resolve

R = TypeVar("R", bound=Request[Any])
LOOKUP_COUNT_MAX: Final = 20_000
"""Each takes a request to the cloud."""


@dataclass(frozen=True)
class CallersCloud:
    """The `Cloud` of a request's own caller."""

    context: Context
    project: str

    async def ask(self, request: Request[A]) -> A:
        return await self.context.service.ask(replace(self.context.caller, project=self.project), request)


@dataclass(frozen=True)
class Wanted:
    """A valid source. `old` is the stack's present one, unless this release can no longer read that."""

    source: StackSource
    scope: Bound
    lookups: Sequence[Lookup]
    old: Bound | None = None
    warnings: tuple[str, ...] = ()


def refuse_restricted(context: Context, why: str) -> None:
    """Raise ServiceError if the caller uses a restricted application credential."""
    if context.caller.is_restricted:
        advice = "log in with a password, or an unrestricted application credential"
        raise ServiceError(ErrorKind.FORBIDDEN, f"{why}; {advice}")


def limit_concurrency(handler: Callable[[R, Context], Awaitable[A]]) -> Callable[[R, Context], Awaitable[A]]:
    """Decorate a handler that holds a bound template. A project runs only a few at a time, which bounds their memory."""

    @wraps(handler)
    async def handle(request: R, context: Context) -> A:
        async with context.service.stacks.scopes.checking.take(request.resource.project):
            return await handler(request, context)

    return handle


async def for_creation(
    context: Context, source: StackSource, identity: Identity, stored: Collection[str] = ()
) -> Wanted:
    """Raises TemplateError. `stored` names the files that an update keeps, which must keep their values."""
    computing = context.service.stacks.scopes.computing
    arguments = source, identity, stored
    project = str(identity.project_id)
    wanted = await computing.parse(_checked, *arguments, project=project, what="the template")
    if not context.tools.has_format_5():
        await computing.compute(partial(_refuse_new_types, wanted.scope), project)
    return wanted


def _refuse_new_types(scope: Bound) -> None:
    """Refuse the types that an earlier controller could not delete. Raises TemplateError."""
    for name, definition in paced(scope.resources.items()):
        if definition.schema.needs_format_5:
            problem = f"{definition.schema.name} can be used once an operator has run `ringstead upgrade finish`"
            raise scope.error(BadProperty(problem, "resources", name, "type"))
        if sample := scope.sample(name):
            _refuse_new_types(sample[0])


def _checked(source: StackSource, identity: Identity, stored: Collection[str] = ()) -> Wanted:
    source, warnings = with_quotes(source, resource_types(), stored)
    scope, lookups = checked(source, resource_types(), identity)
    own = set(_given_names(scope))
    needed = [each for each in lookups if each.is_parameter or each.value not in own]
    distinct = {(each.constraint, each.value): each for each in reversed(needed)}
    if len(distinct) > LOOKUP_COUNT_MAX:
        raise TemplateError(f"a stack can refer to {LOOKUP_COUNT_MAX:,} existing resources; split it")
    return Wanted(source, scope, list(distinct.values()), warnings=(*scope.library.warnings, *warnings))


async def for_update(
    context: Context, stack: StackRecord, source: StackSource, *, patch: bool, cleared: Collection[str]
) -> Wanted:
    """Raises TemplateError."""
    scopes, tree, old = context.service.stacks.scopes, Tree(stack, context.secrets), None
    try:
        old = await scopes.root(tree, stack.source_id)
    except TemplateError:
        if patch:
            raise
    kept: set[str] = set()
    if patch and old:
        stored = await context.read(lambda connection: read_source(connection, context.secrets, stack.source_id))
        kept = stored.files.keys() - source.files.keys()
        if not source.template:
            kept.add(stored.name)
        arguments = stored, old.environment.as_dict(), source, cleared
        source = await scopes.computing.parse(_patched, *arguments, project=stack.project, what="the template")
    wanted = await for_creation(context, source, tree.identity(stack.id), kept)
    if old:
        wanted.scope.check_immutable(old.parameters)
        respelt = await scopes.computing.compute(
            partial(respellings, old.parameters, wanted.scope.parameters), stack.project
        )
        wanted = replace(wanted, warnings=(*respelt, *wanted.warnings))
    return replace(wanted, old=old)


async def check_lookups(cloud: CallersCloud, wanted: Wanted) -> None:
    """Raise a TemplateError that has all the names that the cloud lacks."""
    if missing := await missing_names(cloud, wanted):
        raise joined_error(missing)


def joined_error(errors: Sequence[TemplateError], more: Sequence[str] = ()) -> TemplateError:
    """Join errors and further findings into one error, with a line for each."""
    if len(errors) == 1 and not more:
        return errors[0]
    return TemplateError("\n".join([*map(str, errors), *more]))


async def missing_names(cloud: CallersCloud, wanted: Wanted) -> list[TemplateError]:
    """Find the first names that the cloud lacks. One that the stack already uses may be gone, as an old image."""
    missing = {}
    async for lookup in in_turns(wanted.lookups):
        key = lookup.constraint, lookup.value
        if lookup.constraint not in KINDS:
            raise lookup.locate(unknown("custom constraint", lookup.constraint, KINDS))
        try:
            await resolve(cloud, *key)
        except ServiceError as error:
            if error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE):
                raise
            missing[key] = partial(lookup.error, str(error))
    if missing and (old := wanted.old):
        with suppress(TemplateError):
            computing = cloud.context.service.stacks.scopes.computing
            async for each in in_turns(await computing.compute(partial(validate, old), cloud.project)):
                missing.pop((each.constraint, each.value), None)
    return [error() for error in list(reversed(missing.values()))[:PROBLEMS_MAX]]


def _given_names(scope: Bound) -> Iterator[str]:
    """The names of what the stack creates. A property may use one instead of `get_resource`."""
    for name, draft in paced(scope.drafts.items()):
        given = draft.values.properties.get("name")
        if not isinstance(given, dict | list):
            yield str(given)
        if sample := scope.sample(name):
            yield from _given_names(sample[0])


def _patched(stored: StackSource, environment: Values, given: StackSource, cleared: Collection[str]) -> StackSource:
    """The old environments and parameters become one environment, which all that is given overrides."""
    main = given if given.template else stored
    template = Document(main.name, main.template).data
    pace(size_of(environment).chars)
    declared = template.get("parameters") if isinstance(template, dict) else None
    kept = declared.keys() - set(cleared) if isinstance(declared, dict) else set()
    values = environment["parameters"]
    merged = json.dumps({**environment, "parameters": {name: each for name, each in values.items() if name in kept}})
    files = {name: text for name, text in stored.files.items() if name not in stored.environments} | given.files
    return StackSource(main.template, main.name, files, (merged, *given.environments), given.parameters)
