"""Makes the source that a request wants, and finds its mistakes before anything is changed."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.stack_source import StackSource
from scheduler.records.stacks import StackRecord
from scheduler.requests.base import A, Request
from scheduler.service.service import Context
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.scopes import Bound
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import TemplateError, unknown
from scheduler.stacks.hot.scope import bind
from scheduler.stacks.hot.validation import Lookup, validate
from scheduler.stacks.state import Tree, read_source
from scheduler.stacks.types.lookups import KINDS, resolve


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


async def for_creation(context: Context, source: StackSource, identity: Identity) -> Wanted:
    """Raises TemplateError."""

    def check() -> Wanted:
        scope = bind(source, resource_types(), identity)
        lookups, own = validate(scope), set(_given_names(scope))
        return Wanted(source, scope, [each for each in lookups if each.is_parameter or each.value not in own])

    return await context.service.stacks.scopes.compute(check, str(identity.project_id))


async def for_update(
    context: Context, stack: StackRecord, source: StackSource, *, patch: bool, cleared: Collection[str]
) -> Wanted:
    """Raises TemplateError."""
    scopes, tree, old = context.service.stacks.scopes, Tree(stack, context.secrets), None
    with suppress(*([] if patch else [TemplateError])):
        old = await scopes.root(tree, stack.source_id)
    if patch and old:
        stored = await context.read(lambda connection: read_source(connection, context.secrets, stack.source_id))
        source = await scopes.compute(lambda: _patched(stored, old, source, cleared), stack.project)
    wanted = await for_creation(context, source, tree.identity(stack.id))
    if old:
        wanted.scope.check_immutable(old.parameters)
    return replace(wanted, old=old)


async def check_lookups(cloud: CallersCloud, wanted: Wanted) -> None:
    """Raises TemplateError for a name that the cloud lacks. One that the stack already uses may be gone, as an old image."""
    missing = {}
    for key, lookup in {(each.constraint, each.value): each for each in reversed(wanted.lookups)}.items():
        if lookup.constraint not in KINDS:
            raise lookup.locate(unknown("custom constraint", lookup.constraint, KINDS))
        try:
            await resolve(cloud, *key)
        except ServiceError as error:
            if error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE):
                raise
            missing[key] = lookup.error(str(error))
    if missing and (old := wanted.old):
        with suppress(TemplateError):
            for each in await cloud.context.service.stacks.scopes.compute(lambda: validate(old), cloud.project):
                missing.pop((each.constraint, each.value), None)
    if missing:
        raise missing.popitem()[1]


def _given_names(scope: Bound) -> Iterator[str]:
    """The names of what the stack creates. A property may use one instead of `get_resource`."""
    for name, draft in scope.drafts.items():
        yield str(draft.values.properties.get("name"))
        if sample := scope.sample(name):
            yield from _given_names(sample[0])


def _patched(stored: StackSource, old: Bound, given: StackSource, cleared: Collection[str]) -> StackSource:
    """The old environments and parameters become one environment, which all that is given overrides."""
    main = given if given.template else stored
    template, environment = Document(main.name, main.template).data, old.environment.as_dict()
    declared = template.get("parameters") if isinstance(template, dict) else None
    kept = declared.keys() - set(cleared) if isinstance(declared, dict) else set()
    values = environment["parameters"]
    merged = json.dumps({**environment, "parameters": {name: each for name, each in values.items() if name in kept}})
    files = {name: text for name, text in stored.files.items() if name not in stored.environments} | given.files
    return StackSource(main.template, main.name, files, (merged, *given.environments), given.parameters)
