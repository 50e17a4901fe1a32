"""The requests that read stacks.

Invariant: who may not change a stack sees none of its secrets. Who may change it could put them into an output anyway.
A restricted application credential may not change a stack.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from sqlalchemy import Connection, func, select

from scheduler.answers.scaling_stacks import ScalingStack
from scheduler.answers.stacks import (
    StackDetails,
    StackDocuments,
    StackOutput,
    StackResource,
    StackSummary,
)
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.records import store
from scheduler.records.applications.stacks import (
    COMPLETE,
    FAILED,
    DeletedStackRecord,
    StackEventRecord,
    StackRecord,
    StackResourceRecord,
)
from scheduler.records.secrets import SecretUnreadable
from scheduler.requests.base import Request, Resource
from scheduler.requests.stacks import (
    FindStack,
    ListScalingStacks,
    ListStackEvents,
    ListStackResources,
    ListStacks,
    ShowStack,
    ShowStackDocuments,
    ShowStackResource,
    UpdateStack,
)
from scheduler.service.service import Caller, Context, handles
from scheduler.service.stack import finding
from scheduler.service.stack.sources import CallersCloud, refuse_restricted
from scheduler.stacks.engine import events
from scheduler.stacks.engine.healing import roots_with_groups
from scheduler.stacks.engine.observer import Observer
from scheduler.stacks.engine.scopes import Bound
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty
from scheduler.stacks.hot.sizes import ANSWER_MAX, LEFT_OUT, Room, size_of
from scheduler.stacks.redaction import shown_id
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.state import Node, Tree


@handles(ListStacks)
async def list_stacks(request: ListStacks, context: Context) -> tuple[StackSummary, ...]:
    """Return the stacks that the caller may see, sorted by name; on request with the nested and the deleted ones."""
    project = context.searched(request.project)
    resources = store.TABLES[StackResourceRecord]

    def read(connection: Connection) -> list[StackSummary]:
        found = []
        for root in store.filtered(connection, StackRecord, project=project):
            first_failed = select(func.min(resources.c.name)).filter_by(root_id=root.id, status=FAILED)
            failed = connection.scalar(first_failed) if root.status == COMPLETE else None
            found.append(replace(finding.summary_of(root), failed_resource=failed or ""))
            if request.with_nested:
                nested = select(resources).where(resources.c.root_id == root.id, resources.c.nested_name != "")
                records = (store.from_row(StackResourceRecord, row) for row in connection.execute(nested))
                found += [finding.summary_of_nested(root, record) for record in records]
        if request.with_deleted:
            found += map(finding.summary_of_deleted, store.filtered(connection, DeletedStackRecord, owner=project))
        return sorted(found, key=lambda each: each.name)

    return context.visible("stack", await context.read(read))


@handles(ListScalingStacks)
async def list_scaling_stacks(request: ListScalingStacks, context: Context) -> tuple[ScalingStack, ...]:
    """Return the stacks that have a scaling group, each with whether its author still has the rights to scale it."""
    project = context.searched(request.project)
    roots = await context.read(lambda each: store.find_all(each, StackRecord, roots_with_groups(each)))
    own = context.visible("stack", (each for each in roots if project in ("", each.project)))
    check = context.service.has_rights
    rights: dict[tuple[Caller, int], bool] = {}
    found = []
    for stack in sorted(own, key=lambda each: (each.project, each.name)):
        author = stack.author
        caller = Caller(author.user, stack.project, author.is_admin, created_us=author.created_us)
        key = caller, author.created_us
        if key not in rights:
            rights[key] = check is None or await check(caller)
        found.append(ScalingStack(stack.name, stack.project, author.user, rights[key]))
    return tuple(found)


@handles(FindStack)
async def find_stack(request: FindStack, context: Context) -> StackSummary:
    """Return the summary of a root, nested or deleted stack, without reading its template."""
    return (await _find(request, context)).summary


@handles(ShowStack)
async def show_stack(request: ShowStack, context: Context) -> StackDetails:
    """Return a stack with its parameters and outputs. One whose template can't be loaded is shown without them."""
    found = await _find(request, context)
    summary = found.summary
    if found.root is None:
        return StackDetails(summary)
    try:
        if not summary.parent_id:
            observer = _observer(Tree(found.root, context.secrets), context)
            needs_resources = request.resolve_outputs and (await observer.scope_of(summary.id)).outputs
            if not needs_resources:
                return await _details(request, observer, summary, with_secrets=True)
        async with _observing(found, context) as observer:
            return await _details(request, observer, summary, with_secrets=_may_change(context, summary))
    except (RequestError, ResourceFailed, SecretUnreadable, store.NoSuchRecord):
        return StackDetails(summary)
    except ServiceError as error:
        if error.kind is not ErrorKind.INVALID:
            raise
        return StackDetails(summary)


async def _details(
    request: ShowStack, observer: Observer, summary: StackSummary, *, with_secrets: bool
) -> StackDetails:
    """Return a stack's parameters and outputs. Without `with_secrets`, the outputs that may hold a secret are masked."""
    scope = await observer.scope_of(summary.id)
    names = [name for name in scope.outputs if request.resolve_outputs and request.output in ("", name)]
    values, errors = await observer.outputs(scope, summary.id, names)
    # The template can't tell where the secrets of an earlier one are, which an unfinished update has left.
    readable = [each for each in observer.tree.nodes.values() if not each.state.is_kept]
    sources = {each.record.source_id for each in readable if each.state.secret}
    has_older = bool(sources - {observer.tree.stack.source_id})

    def outputs() -> Iterator[StackOutput]:
        room = Room()
        for name, description in paced(scope.outputs.items()):
            value = values.get(name)
            error = errors.get(name, "")
            if name in values and not with_secrets and (has_older or scope.is_secret_output(name)):
                value = MASK
            elif not room.takes(size_of(value)):
                value = None
                error = f"one answer has room for outputs of {ANSWER_MAX}; ask for this output alone"
            yield StackOutput(name, description, value, error)

    summary = replace(summary, description=scope.template.description)
    return await observer.compute(lambda: StackDetails(summary, scope.shown_parameters(), tuple(outputs())))


@handles(ShowStackDocuments)
async def show_documents(request: ShowStackDocuments, context: Context) -> StackDocuments:
    """Return a stack's template, environment and files, to a caller who may change it. Hidden parameters are masked."""
    found = await _find(request, context)
    refuse_restricted(context, "a stack's template, environment and files may hold secrets")
    if not _may_change(context, found.summary):
        message = "a stack's files may hold secrets, so reading them needs the role member"
        raise ServiceError(ErrorKind.FORBIDDEN, message)
    async with _observing(found, context) as observer:
        scope = await observer.scope_of(found.summary.id)
    given = {name: MASK if name in scope.hidden else each for name, each in scope.given.items() if each is not None}
    hidden: set[str] = set()
    for nested in scope.library.nested.values():
        hidden.update(name for name, parameter in nested.template.parameters.items() if parameter.hidden)
    environment = scope.environment.as_dict(scope.hidden | hidden) | {"parameters": given}
    return StackDocuments(scope.template.data, environment, scope.library.files)


@handles(ListStackResources)
async def list_resources(request: ListStackResources, context: Context) -> tuple[StackResource, ...]:
    """Return a stack's resources down to `nested_depth`; on request with their present attributes."""
    found = await _find(request, context)
    if found.root is None:
        return ()
    async with _observing(found, context) as observer:
        await observer.hide_deleted_kept()
        listed = await observer.compute(lambda: list(_resources(observer.tree, found.summary.id, request.nested_depth)))
        if not request.with_attributes:
            return tuple(resource for _, resource in listed)
        with_secrets = _may_change(context, found.summary)
        room = Room()
        detailed = [await _detailed(observer, node, resource, (), with_secrets, room) for node, resource in listed]
        return tuple(detailed)


@handles(ShowStackResource)
async def show_resource(request: ShowStackResource, context: Context) -> StackResource:
    """Return one resource, found by name or path, with its metadata and present attributes. Raises NoSuchRecord."""
    found = await _find(request, context)
    async with _observing(found, context) as observer:
        around = [each.name for each in observer.tree.lineage(found.summary.id)]
        path = "/".join([*around, request.resource_name])

        def search() -> tuple[Node, StackResource] | None:
            depth = request.resource_name.count("/")
            for node, resource in _resources(observer.tree, found.summary.id, depth):
                if resource.path == path:
                    return node, resource
            return None

        named = await observer.compute(search)
        if named is None:
            raise finding.no_such_resource(request.resource_name)
        with_secrets = _may_change(context, found.summary)
        return await _detailed(observer, *named, request.with_attributes, with_secrets, Room())


@handles(ListStackEvents)
async def list_events(request: ListStackEvents, context: Context) -> tuple[StackEventRecord, ...]:
    """Return a stack's events after the marker, with those of its nested stacks down to `nested_depth`."""
    found = await _find(request, context)
    if request.limit < 0 or request.nested_depth < 0:
        raise RequestError("neither the limit nor the depth can be negative")

    def is_wanted(event: StackEventRecord) -> bool:
        stacks = (*event.ancestors, event.stack_id)[-1 - request.nested_depth :]
        return found.summary.id in stacks and request.resource_name in ("", event.resource_name)

    def read(connection: Connection) -> tuple[StackEventRecord, ...]:
        root_id = found.root.id if found.root else found.summary.id
        rows = events.read(connection, root_id, request.marker, newest_first=request.newest_first)
        limit = min(request.limit, events.EVENT_COUNT_MAX) or None
        return tuple(islice(filter(is_wanted, rows), limit))

    return await context.read(read)


async def _find(request: Request[Any], context: Context) -> finding.Found:
    """Find the stack that a request names, and check that the caller may make this request of it."""
    name = request.resource.name
    project = context.searched(request.resource.project)
    found = await context.tools.database.look_up(lambda connection: finding.find(connection, name, project))
    context.require("stack", found.summary.name, found.summary.project)
    return found


def _observer(tree: Tree, context: Context) -> Observer:
    """Return an observer of this tree that reads the cloud with the caller's rights."""
    return Observer(context.service.stacks.scopes, tree, CallersCloud(context, tree.stack.project).ask)


@asynccontextmanager
async def _observing(found: finding.Found, context: Context) -> AsyncIterator[Observer]:
    """Read the rows of a stack's root, and yield their observer. Raises NoSuchRecord if the stack is deleted."""
    deleted = store.NoSuchRecord(f"stack {found.summary.name} is deleted")
    if found.root is None:
        raise deleted
    async with finding.reading_tree(context, found.root) as tree:
        if found.summary.parent_id and found.summary.id not in tree.nodes:
            raise deleted
        yield _observer(tree, context)


def _may_change(context: Context, stack: StackSummary) -> bool:
    """Tell whether the caller may update the stack, and so may see its secrets."""
    if context.caller.is_restricted:
        return False
    return context.may(context.caller, UpdateStack.action, Resource("stack", stack.name, stack.project))


def _resources(tree: Tree, stack_id: str, depth: int) -> Iterator[tuple[Node, StackResource]]:
    """Yield a stack's nodes by name, each with its answer without attributes, and then its nested ones down to `depth`."""
    nodes = finding.current_nodes(tree, stack_id)
    required_by = defaultdict(list)
    for node in paced(nodes):
        for name in node.state.requires:
            required_by[name].append(node.name)
    for node in paced(nodes):
        record = node.record
        resource = StackResource(
            name=node.name,
            path=tree.path(node),
            type=record.type,
            stack_id=stack_id,
            stack_name=tree.stack_name(stack_id),
            physical_id=shown_id(node),
            action=record.action,
            status=record.status,
            reason=record.reason,
            created_s=record.created_s,
            updated_s=record.updated_s,
            requires=tuple(node.state.requires),
            required_by=tuple(required_by[node.name]),
            parent_resource=tree.nodes[stack_id].name if stack_id in tree.nodes else "",
            nested_id=node.id if node.is_nested else "",
            nested_name=record.nested_name,
            hook=record.hook,
            is_kept=node.state.is_kept,
        )
        yield node, resource
        if depth > 0:
            yield from _resources(tree, node.id, depth - 1)


async def _detailed(
    observer: Observer, node: Node, listed: StackResource, further: Sequence[str], with_secrets: bool, room: Room
) -> StackResource:
    """Return the `listed` resource with its metadata and present attributes, or with `LEFT_OUT` if they don't fit `room`.

    `further` names attributes beyond those that its type lists.
    """
    attributes = {}
    with suppress(TemplateError, ResourceFailed, store.NoSuchRecord):
        scope = await observer.scope_around(node)
        await observer.refresh(node)
        attributes = await observer.compute(partial(_attributes, scope, node, further, with_secrets))
    metadata = node.state.metadata if with_secrets else dict.fromkeys(node.state.metadata, MASK)
    size = await observer.compute(partial(size_of, [metadata, attributes]))
    if not room.takes(size):
        return replace(listed, metadata=LEFT_OUT, attributes=LEFT_OUT)
    return replace(listed, metadata=metadata, attributes=attributes)


def _attributes(scope: Bound, node: Node, further: Sequence[str], with_secrets: bool) -> dict[str, Any]:
    """Return the attributes that a resource's type lists, and the `further` ones.

    Secrets are masked unless `with_secrets`.
    """
    schema = scope.resources[node.name].schema
    attributes = {}
    for name in filter(schema.has_attribute, paced((*schema.attributes, *further))):
        with suppress(BadProperty):
            is_shown = with_secrets or not scope.is_secret_attribute(node.name, [name])
            attributes[name] = schema.attribute(node.state.attributes, [name]) if is_shown else MASK
    return attributes
