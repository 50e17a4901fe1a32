"""Reads present attributes from the cloud, for outputs and for showing a resource. It changes only its copy of the tree."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from ringstead_common.loop_turns import in_turns
from scheduler.errors import SchedulerError, ServiceError
from scheduler.records.applications.stacks import STACK_TYPE
from scheduler.stacks.engine.keeping import is_gone
from scheduler.stacks.engine.scopes import Bound, Level, Scopes, inner_scope
from scheduler.stacks.state import Ask, Node, RecordedResource, Tree


@dataclass
class _Tracing(Level):
    """A `Level` that collects the `names` of the resources whose attributes are read."""

    names: set[str] = field(default_factory=set)

    def attribute(self, name: str, path: Sequence[Any], /) -> Any:
        self.names.add(name)
        return super().attribute(name, path)


class Observer:
    """Gives one request the templates of a stack, and its resources' attributes as the cloud has them now."""

    def __init__(self, scopes: Scopes, tree: Tree, ask: Ask) -> None:
        self._scopes = scopes
        self.tree = tree
        self._ask = ask
        self.compute = scopes.computing.of(tree.stack.project)
        self._fresh: set[str] = set()
        self._around: dict[tuple[str, str], Bound] = {}

    async def scope_around(self, node: Node) -> Bound:
        """Return the bound template that defines this resource. Raises SchedulerError."""
        key = node.record.stack_id, node.record.source_id
        if key not in self._around or node.name not in self._around[key].resources:
            root = await self._scopes.root(self.tree, node.record.source_id)
            self._around[key] = await self._scopes.around(self.tree, root, node)
        return self._around[key]

    async def scope_of(self, stack_id: str) -> Bound:
        """Return the bound template of the root stack or of a nested one. Raises SchedulerError."""
        tree = self.tree
        if stack_id == tree.stack.id:
            return await self._scopes.root(tree, tree.stack.source_id)
        node = tree.nodes[stack_id]
        outer = await self.scope_around(node)
        return await self.compute(partial(inner_scope, tree, outer, node, self._members(node)))

    async def outputs(
        self, scope: Bound, stack_id: str, names: Collection[str]
    ) -> tuple[dict[str, Any], dict[str, str]]:
        """Return the present values and the errors of these outputs, each by name.

        Only the resources that they use are read.
        """
        level = _Tracing(self.tree, scope, stack_id)
        evaluate = partial(scope.output_values, names, level)
        found = await self.compute(evaluate)
        if not level.names:
            return found
        async for name in in_turns(sorted(level.names)):
            if node := self.tree.current(stack_id, name):
                await self.refresh(node)
        return await self.compute(evaluate)

    async def refresh(self, node: Node) -> None:
        """Replace a node's attributes in memory by those that the cloud has now, at most once.

        What is gone or can't be read now keeps its recorded attributes.
        """
        if node.id in self._fresh or node.state.phase != "created":
            return
        self._fresh.add(node.id)
        with suppress(ServiceError, SchedulerError):
            if node.record.kind == STACK_TYPE:
                scope = await self.scope_of(node.id)
                await self.outputs(scope, node.id, scope.outputs)
                attributes, errors = await self.compute(partial(scope.as_attributes, Level(self.tree, scope, node.id)))
                node.state = replace(node.state, attributes=attributes, output_errors=errors)
            elif node.is_nested:
                async for member in in_turns(self._members(node)):
                    await self.refresh(member)
                members = {each.name: (each.type, each.outcome) for each in self._members(node)}
                outcome = await self.compute(partial(node.type.outcome, members, node.data))
                node.state = replace(node.state, attributes=outcome.attributes)
            elif seen := await node.type.observe(RecordedResource(self.tree, node, self._ask), node.outcome):
                node.state = replace(node.state, attributes=seen.attributes)

    async def hide_deleted_kept(self) -> None:
        """Leave out the kept resources that users have deleted. Their rows go with the next update or scaling."""
        async for node in in_turns(self.tree.kept()):
            if await is_gone(RecordedResource(self.tree, node, self._ask)):
                self.tree.remove(node)

    def _members(self, node: Node) -> list[Node]:
        """Return the current and complete resources in a node's nested stack."""
        return [each for each in self.tree.children(node.id) if each.is_usable]
