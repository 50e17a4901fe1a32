"""Connects a stack's rows with its templates: binds stored sources, and answers `get_resource` and `get_attr`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, TypeVar

import trio

from scheduler.records.stacks import STACK_TYPE
from scheduler.sql.database import Database
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.access import Turns
from scheduler.stacks.hot.definition import Evaluated
from scheduler.stacks.hot.schema import BadProperty, Member
from scheduler.stacks.hot.scope import Scope, bind
from scheduler.stacks.resource_type import ResourceFailed, ResourceType
from scheduler.stacks.state import Node, Tree, read_source

T = TypeVar("T")
Bound = Scope[ResourceType]
CACHED_COUNT_MAX: Final = 8
CACHED_S: Final = 60.0


class Scopes:
    """Parses in a thread, one template at a time. It keeps the last few, because clients poll."""

    def __init__(self, database: Database) -> None:
        self._database, self._parsing = database, Turns(1, 1)
        self._cached: dict[str, tuple[Bound, float]] = {}

    async def compute(self, work: Callable[[], T], project: str = "") -> T:
        """Run pure work that may take seconds. Projects take turns."""
        async with self._parsing.take(project):
            return await self._database.block(work)

    def remember(self, source_id: str, scope: Bound) -> Bound:
        self._cached[source_id] = scope, trio.current_time()
        self.expire()
        return scope

    def expire(self) -> None:
        newest = list(self._cached.items())[-CACHED_COUNT_MAX:]
        self._cached = {key: each for key, each in newest if each[1] > trio.current_time() - CACHED_S}

    async def root(self, tree: Tree, source_id: str) -> Bound:
        if source_id in self._cached:
            return self._cached[source_id][0]
        source = await self._database.transact(lambda connection: read_source(connection, tree.secrets, source_id))
        identity = tree.identity(tree.stack.id)
        scope = await self.compute(lambda: bind(source, resource_types(), identity), tree.stack.project)
        return self.remember(source_id, scope)

    async def around(self, tree: Tree, node: Node) -> Bound:
        """The scope that defines a resource, from the source that it was last given. Raises SchedulerError."""
        scope, outer = await self.root(tree, node.record.source_id), None
        for each in tree.lineage(node.id):
            scope = inner_scope(tree, scope, outer, [each]) if outer else scope
            definition, outer = scope.resources.get(each.name), each
            if definition is None or (definition.type.name if definition.type else STACK_TYPE) != each.record.kind:
                raise ResourceFailed(f"the stack's template no longer has {each.name}; update the stack")
        return scope


def inner_scope(tree: Tree, scope: Bound, node: Node, members: Sequence[Node] = ()) -> Bound:
    """The scope of a nested stack, as it is recorded. That of a group has only these members."""
    if node.record.kind == STACK_TYPE:
        return scope.child(node.name, recorded_values(node), tree.identity(node.id))
    given = {
        each.name: Member(
            each.record.type, {k: v for k, v in each.state.properties.items() if v is not None}, each.state.metadata
        )
        for each in members
    }
    return scope.group(node.name, given, tree.identity(node.id))


def recorded_values(node: Node) -> Evaluated:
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
        nodes = self.tree.children(self.stack_id) if self.scope.template.version else []
        return [each for each in nodes if each.name not in self.scope.resources]

    def reference(self, name: str, /) -> Any:
        node = self.tree.current(self.stack_id, name)
        return node and node.state.reference

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        node = self.tree.current(self.stack_id, name)
        if node is None or node.state.phase != "created":
            return None
        if path and (error := node.state.output_errors.get(str(path[0]))):
            raise BadProperty(f"Error in {name} output {path[0]}: {error}")
        return self.scope.resources[name].schema.attribute(node.state.attributes, path)
