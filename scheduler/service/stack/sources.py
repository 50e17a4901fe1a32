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
"""How many existing resources a stack can name. Each takes a request to the cloud."""


@dataclass(frozen=True)
class CallersCloud:
    """The `Cloud` of a request's own caller."""

    context: Context
    project: str

    async def ask(self, request: Request[A]) -> A:
        """Send a request to the cloud with the caller's rights in the stack's project, and return its answer."""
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
    """Validate and bind a source, and return it with the names to look up in the cloud. Raises TemplateError.

    `stored` names the files that an update keeps, which must keep their values.
    """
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
    """Do the pure part of `for_creation`, which may run in a worker process. Names that the stack creates need no lookup."""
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
    """Validate and bind the source of an update, and check it against the stack's present one. Raises TemplateError.

    With `patch`, it is laid over the present source, without the `cleared` parameters.
    """
    scopes = context.service.stacks.scopes
    tree = Tree(stack, context.secrets)
    old = None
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
        compare = partial(respellings, old.parameters, wanted.scope.parameters)
        respelt = await scopes.computing.compute(compare, stack.project)
        wanted = replace(wanted, warnings=(*respelt, *wanted.warnings))
    return replace(wanted, old=old)


async def check_lookups(cloud: CallersCloud, wanted: Wanted) -> None:
    """Look up the images, networks and other names that the source uses.

    Raise one TemplateError for all that are missing.
    """
    if missing := await missing_names(cloud, wanted):
        raise joined_error(missing)


def joined_error(errors: Sequence[TemplateError], more: Sequence[str] = ()) -> TemplateError:
    """Join errors and further findings into one error, with a line for each."""
    if len(errors) == 1 and not more:
        return errors[0]
    return TemplateError("\n".join([*map(str, errors), *more]))


async def missing_names(cloud: CallersCloud, wanted: Wanted) -> list[TemplateError]:
    """Return an error for each name in the source that the cloud lacks, up to `PROBLEMS_MAX`.

    A name that the stack already uses is no error: it may be gone by now, as an old image.
    """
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
    if missing and wanted.old:
        with suppress(TemplateError):
            computing = cloud.context.service.stacks.scopes.computing
            old_lookups = await computing.compute(partial(validate, wanted.old), cloud.project)
            async for each in in_turns(old_lookups):
                missing.pop((each.constraint, each.value), None)
    first = list(reversed(missing.values()))[:PROBLEMS_MAX]
    return [make_error() for make_error in first]


def _given_names(scope: Bound) -> Iterator[str]:
    """Yield the `name` properties of what the stack creates, at any depth.

    A property may use one instead of `get_resource`.
    """
    for name, draft in paced(scope.drafts.items()):
        given = draft.values.properties.get("name")
        if not isinstance(given, dict | list):
            yield str(given)
        if sample := scope.sample(name):
            yield from _given_names(sample[0])


def _patched(stored: StackSource, environment: Values, given: StackSource, cleared: Collection[str]) -> StackSource:
    """Return the source of a patch: the `stored` one, with all that is `given` laid over it.

    The old environments and parameters become one environment, without the parameters that are cleared or no longer
    declared.
    """
    main = given if given.template else stored
    template = Document(main.name, main.template).data
    pace(size_of(environment).chars)
    declared = template.get("parameters") if isinstance(template, dict) else None
    kept = declared.keys() - set(cleared) if isinstance(declared, dict) else set()
    parameters = {name: each for name, each in environment["parameters"].items() if name in kept}
    merged = json.dumps({**environment, "parameters": parameters})
    files = {name: text for name, text in stored.files.items() if name not in stored.environments} | given.files
    return StackSource(main.template, main.name, files, (merged, *given.environments), given.parameters)
