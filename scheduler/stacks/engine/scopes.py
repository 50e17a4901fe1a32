"""Connects a stack's rows with its templates: binds stored sources, and answers `get_resource` and `get_attr`.

Problem: clients poll, binding a template can take seconds, and a stack in memory can take twenty times its stored size.

Idea: the last few bound templates are cached by the id of their source. Projects take turns at the expensive work.

Invariants:
- `root` binds one stored source of a project at a time. Whoever has waited looks in the cache again.
- `reading` admits `LARGE_READS_MAX` large stacks at a time, and one of each project. Small ones don't wait.
- Rows are unsealed after the transaction that has read them, because all writers wait for that.
- A `Level` answers from the tree alone, and never asks the cloud.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Final

import trio
from sqlalchemy import Connection, bindparam, func, select

from scheduler.records import store
from scheduler.records.applications.stack_source import StackSource
from scheduler.records.applications.stacks import STACK_TYPE, StackRecord, StackResourceRecord, StackSourceRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.sql.database import Database
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.access import Turns
from scheduler.stacks.engine.bindings import Bindings
from scheduler.stacks.engine.computing import Computing
from scheduler.stacks.hot.definition import Evaluated, Identity
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty, Member
from scheduler.stacks.hot.scope import Scope, bind
from scheduler.stacks.resource_type import ResourceFailed, ResourceType
from scheduler.stacks.state import Node, SealedTree, Tree, read_source

Bound = Scope[ResourceType]
"""A template that is bound to its parameters, environment and resource types."""
CACHED_COUNT_MAX: Final = 8
CACHED_BYTES_MAX: Final = 192 << 20
CACHED_S: Final = 60.0
LARGE_BYTES: Final = 2 << 20
"""A stack that stores this much is large. In memory it can take twenty times as much."""
LARGE_READS_MAX: Final = 2
CHECKS_MAX: Final = 3
"""How many requests of one project may hold a template of their own at once."""
_PROJECTS_MAX: Final = 1000
"""So many that only a project's own requests wait for it."""
_STORED_BYTES: Final = select(
    *(
        select(func.coalesce(func.sum(func.length(table.c.sealed)), 0))
        .where(table.c.root_id == bindparam("root_id"))
        .scalar_subquery()
        for table in (store.TABLES[StackResourceRecord], store.TABLES[StackSourceRecord])
    )
)


class Scopes:
    """Loads stacks and their templates. It keeps the last few templates, because clients poll."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.computing = Computing()
        self._cached: dict[str, tuple[Bound, float]] = {}
        self._binding = Turns(_PROJECTS_MAX, 1)
        self.bindings = Bindings()
        self.checking = Turns(_PROJECTS_MAX, CHECKS_MAX)
        """For requests that hold a template of their own while they ask the cloud. Take it before `reading`."""
        self._large_reads = Turns(LARGE_READS_MAX, 1)

    def remember(self, source_id: str, scope: Bound) -> Bound:
        """Cache the bound template of a source, and return it."""
        self._cached[source_id] = scope, trio.current_time()
        self.expire()
        return scope

    def expire(self) -> None:
        """Drop the cached templates that are too old, and the oldest ones beyond the limits of count and size."""
        newest = list(self._cached.items())[-CACHED_COUNT_MAX:]
        sizes = [scope.library.size_bytes for _, (scope, _) in newest]
        while len(newest) > 1 and sum(sizes) > CACHED_BYTES_MAX:
            del newest[0], sizes[0]
        oldest_s = trio.current_time() - CACHED_S
        self._cached = {key: (scope, cached_s) for key, (scope, cached_s) in newest if cached_s > oldest_s}

    async def root(self, tree: Tree, source_id: str) -> Bound:
        """Return the bound template of a stored source, from the cache if it is there.

        Raises TemplateError, and ServiceError as `run_parser` does.
        """
        if source_id in self._cached:
            return self._cached[source_id][0]
        project = tree.stack.project
        async with self._binding.take(project):
            if source_id in self._cached:
                return self._cached[source_id][0]
            source = await self._database.transact(lambda each: read_source(each, tree.secrets, source_id))
            identity = tree.identity(tree.stack.id)
            scope = await self.computing.parse(_bind, source, identity, project=project, what="the template")
            return self.remember(source_id, scope)

    async def tree(self, secrets: PoolSecrets, stack: StackRecord) -> Tree:
        """Read a stack's rows, and return its tree. They are unsealed after the transaction, for which all writers wait."""
        await self.computing.load_types()
        sealed = await self._database.transact(lambda connection: SealedTree(connection, secrets, stack))
        return await self.computing.compute(sealed.open, stack.project)

    @asynccontextmanager
    async def reading(self, stack: StackRecord) -> AsyncIterator[None]:
        """Admit a request that holds a stack's `tree`. A project's large stacks are in memory one at a time."""
        if await self._database.look_up(partial(_stored_bytes, stack.id)) < LARGE_BYTES:
            yield
            return
        async with self._large_reads.take(stack.project):
            yield

    async def around(self, tree: Tree, root: Bound, node: Node) -> Bound:
        """Return the bound template that defines a resource. `root` is of the source that it was last given.

        Raises SchedulerError, also if the template no longer has the resource.
        """
        scope = root
        outer = None
        for each in tree.lineage(node.id):
            if outer:
                bind_inner = partial(inner_scope, tree, scope, outer, [each])
                scope = await self.computing.compute(bind_inner, tree.stack.project)
            outer = each
            definition = scope.resources.get(each.name)
            kind = definition.type.name if definition and definition.type else STACK_TYPE
            if definition is None or kind != each.record.kind:
                raise ResourceFailed(f"the stack's template no longer has {each.name}; update the stack")
        return scope


def _bind(source: StackSource, identity: Identity) -> Bound:
    """Bind a source with all resource types. It is at module level, so that a worker process can run it."""
    return bind(source, resource_types(), identity)


def _stored_bytes(root_id: str, connection: Connection) -> int:
    """Return the size of a root stack's sealed states and sources in the database."""
    return sum(connection.execute(_STORED_BYTES, {"root_id": root_id}).one())


def inner_scope(tree: Tree, scope: Bound, node: Node, members: Sequence[Node] = ()) -> Bound:
    """Bind the nested stack of `node` with its recorded values. `scope` defines the node; a group gets only `members`."""
    if node.record.kind == STACK_TYPE:
        return scope.child(node.name, recorded_values(node), tree.identity(node.id))
    given = {}
    for member in paced(members):
        properties = {name: value for name, value in member.state.properties.items() if value is not None}
        given[member.name] = Member(member.record.type, properties, member.state.metadata)
    return scope.group(node.name, given, tree.identity(node.id))


def recorded_values(node: Node) -> Evaluated:
    """Return a node's recorded properties, metadata and update policy, in the form that a template's evaluation gives."""
    return Evaluated(node.properties, node.state.metadata, node.state.update_policy)


@dataclass
class Level:
    """One root or nested stack. It resolves functions from the nodes; what does not exist yet is None."""

    tree: Tree
    scope: Bound
    stack_id: str

    @cached_property
    def dropped(self) -> list[Node]:
        """The resources that its template no longer has. A group has no template."""
        if not self.scope.template.version:
            return []
        return [each for each in self.tree.children(self.stack_id) if each.name not in self.scope.resources]

    def reference(self, name: str, /) -> Any:
        """Return what `get_resource` gives for this name; None if there is no such resource yet."""
        node = self.tree.current(self.stack_id, name)
        return node.state.reference if node else None

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        """Return what `get_attr` gives, from the recorded attributes; None until the resource is created.

        Raises BadProperty for an output of a nested template that has an error.
        """
        node = self.tree.current(self.stack_id, name)
        if node is None or node.state.phase != "created":
            return None
        if path and (error := node.state.output_errors.get(str(path[0]))):
            raise BadProperty(f"Error in {name} output {path[0]}: {error}")
        return self.scope.resources[name].schema.attribute(node.state.attributes, path)
