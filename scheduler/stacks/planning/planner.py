"""Plans a stack's creation, update or deletion.

Problem: Heat's preview compares templates. It misses the replacements that follow from others, and asks the cloud nothing.

Idea: walk the template as the engine does, with the same decisions, but put `Unknown` in the place of each value that a
change would produce. Whatever reads such a value counts as changed too. Each change is then checked with the cloud.

Rejected: a trial run in a transaction that is rolled back. It would lock the database for seconds, and can't cover pools.

Invariants: nothing is written. While the stack and the cloud stay as they are, the engine does no more than the plan says.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from scheduler.errors import ServiceError
from scheduler.records.stacks import StackResourceRecord
from scheduler.requests.answers.stack_plans import PlannedAction, PlannedResource, PropertyChange
from scheduler.stacks.hot.definition import Evaluated, Identity
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.pacing import Compute
from scheduler.stacks.hot.schema import BadProperty, Values
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.hot.sizes import LEFT_OUT, Room, size_of
from scheduler.stacks.planning import differences
from scheduler.stacks.planning.changes import Decision
from scheduler.stacks.planning.creations import choose
from scheduler.stacks.planning.forecast import Forecast
from scheduler.stacks.planning.preview import CloudPreview
from scheduler.stacks.redaction import shown_id, without_secrets
from scheduler.stacks.resource_type import Outcome, ResourceType
from scheduler.stacks.state import NESTED_TEMPLATE, Node, RecordedResource, State, Tree
from scheduler.stacks.types.heat.groups import Group

Bound = Scope[ResourceType]
CHANGE_COUNT_MAX: Final = 20_000
"""A plan describes this many changed properties, and then only names the resources."""


@dataclass
class Planner:
    """Makes one plan, in `resources` and `preview`.

    compute        runs what may be expensive, and gives the controller's other tasks their turns
    checks_cloud   False finds only the actions, and the data at risk
    """

    tree: Tree
    preview: CloudPreview
    compute: Compute
    checks_cloud: bool = True
    with_properties: bool = False
    resources: list[PlannedResource] = field(default_factory=list)
    _surely_new: set[str] = field(default_factory=set)
    _room: Room = field(default_factory=Room)
    _change_count: int = 0

    async def plan(self, level: Forecast, *, is_scaling: bool = False) -> None:
        """One root or nested stack. Members leave a scaling group without consent."""
        for name in level.scope.resources:
            level.outcomes[name] = level.unknown(name)
            try:
                await self._plan_resource(level, name)
            except TemplateError as error:
                level.opaque.add(name)
                self.preview.refuse(error)
        gone = [each for each in self.tree.children(level.stack_id) if each.name not in level.scope.resources]
        reason = "it is no longer in the template" if level.scope.template.version else "it leaves its group"
        await self.remove(gone, reason, needs_consent=not is_scaling)

    async def remove(self, nodes: Iterable[Node], reason: str = "", *, needs_consent: bool = True) -> None:
        begun = sorted((each for each in nodes if each.state.phase != "new"), key=lambda each: each.name)
        for node in begun:
            action: PlannedAction = "delete" if node.is_own else "retain"
            data = await self._data_at_risk(node)
            path = await self.compute(partial(self.tree.path, node))
            entry = PlannedResource(path, node.record.type, action, reason, data_at_risk=data)
            if data and not needs_consent:
                entry = replace(entry, reason=f"the group shrinks, which destroys {data}", data_at_risk="")
            self.resources.append(replace(entry, physical_id=shown_id(node), is_nested=node.is_nested))
            if node.is_own:
                await self.remove(self.tree.children(node.id), needs_consent=needs_consent)

    async def _plan_resource(self, level: Forecast, name: str) -> None:
        scope, definition = level.scope, level.scope.resources[name]
        kind = definition.type or NESTED_TEMPLATE
        wanted = await self.compute(partial(scope.evaluate, name, level))
        creations = self.tree.creations(level.stack_id, name)
        try:
            chosen = choose(kind, creations, wanted.properties, str(definition.external_id or ""))
        except BadProperty as error:
            raise scope.locate(name, error, wanted.properties) from None
        node, decision = chosen or (None, Decision("replace"))
        self.resources.append(entry := await self._entry(level, name, wanted.properties, node, decision))
        if entry.action in definition.restricted_actions and entry.is_certain:
            self.preview.refuse(
                scope.locate(name, BadProperty(f"the environment's restricted_actions forbid to {entry.action} it"))
            )
        kept = None if decision.action == "replace" else node
        if kept is None:
            self.preview.creations[entry.path] = kind, wanted.properties
            self._surely_new.update([entry.path] * entry.is_certain)
        if entry.is_nested:
            await self._plan_nested(level, name, wanted, kept)
        elif kept and entry.action == "keep":
            level.outcomes[name] = kept.outcome
        elif definition.external_id is None:
            await self._plan_change(level, name, kind, wanted.properties, kept, decision)
        elif isinstance(definition.external_id, str) and self.checks_cloud:
            await self._find_external(level, name, kind, definition.external_id, wanted.properties)
        if node and not kept and node.is_own:
            await self.remove(self.tree.children(node.id), f"{entry.path} is replaced")
        await self.remove((each for each in creations if each is not node), "an unfinished update has left it over")

    async def _entry(
        self, level: Forecast, name: str, properties: Values, node: Node | None, decision: Decision
    ) -> PlannedResource:
        definition = level.scope.resources[name]
        kind, is_external = definition.type or NESTED_TEMPLATE, definition.external_id is not None
        entry = PlannedResource(
            level.scope.path + name,
            definition.type_name,
            "create",
            "it exists already, and the stack only refers to it" * is_external,
            is_certain=level.is_certain and definition.is_certain,
            is_nested=(kind is NESTED_TEMPLATE or isinstance(kind, Group)) and not is_external,
            requires=tuple(sorted(definition.depends_on)),
            properties=await self._shown(properties, definition.secret) if self.with_properties else {},
        )
        if node is None or (node.state.phase == "creating" and decision.action != "replace"):
            return entry
        old, is_replaced = node.properties, decision.action == "replace"
        causes = [key for key in decision.replacing or decision.changed if old.get(key) != properties.get(key)]
        is_certain = not causes or await self.compute(
            lambda: any(
                differences.surely_differs(old.get(key), properties.get(key), self._surely_new) for key in causes
            )
        )
        effect = (
            kind.effect(properties, decision.changed, is_replaced=is_replaced)
            if node.is_own or not is_replaced
            else "the old one is not deleted"
        )
        doubt = "it is deleted if its condition turns out false" * (not definition.is_certain)
        return replace(
            entry,
            action="update" if doubt and not is_replaced else decision.action,
            reason="; ".join(filter(None, (decision.reason, effect, doubt))),
            changes=await self._changes(old, properties, decision, {*definition.secret, *node.state.secret}),
            is_certain=entry.is_certain and (is_certain or bool(decision.reason)),
            data_at_risk=await self._data_at_risk(node, is_certain=is_certain and not doubt)
            if is_replaced or doubt
            else kind.data_dropped(old, properties, node.state.secret),
            physical_id=shown_id(node),
        )

    async def _shown(self, properties: Values, secret: Container[str]) -> Values:
        if not self._room.takes(await self.compute(partial(size_of, properties))):
            return LEFT_OUT
        return await self.compute(partial(differences.shown_properties, properties, secret))

    async def _changes(
        self, old: Values, new: Values, decision: Decision, secret: Container[str]
    ) -> tuple[PropertyChange, ...]:
        if not decision.changed or self._change_count >= CHANGE_COUNT_MAX:
            return ()
        changes = await self.compute(partial(differences.describe, old, new, decision, secret))
        self._change_count += len(changes)
        return changes

    async def _plan_change(
        self, level: Forecast, name: str, kind: ResourceType, properties: Values, kept: Node | None, decision: Decision
    ) -> None:
        old = self._resource(kept) if kept and kept.state.phase == "created" else None
        if self.checks_cloud and (old or not kept):  # a creation that has begun has its room
            node = kept or self.tree.current(level.stack_id, name)
            self.preview.predecessor_id = node.id if node else ""
            await self.preview.check(level.scope, name, properties, old)
        if kept and old:
            level.outcomes[name] = level.updated(name, kind, kept.outcome, decision.changed)
        if predicted := kind.predict(properties):
            reference = level.reference(name) if predicted.reference is None else predicted.reference
            level.outcomes[name] = replace(predicted, reference=reference)

    async def _find_external(
        self, level: Forecast, name: str, kind: ResourceType, external_id: str, properties: Values
    ) -> None:
        record = StackResourceRecord(external_id, self.tree.stack.id, level.stack_id, name, kind.name, kind.name, 0.0)
        node = Node(record, State(properties=properties, external_id=external_id))
        self.preview.creations.pop(level.scope.path + name, None)
        found = await kind.observe(self._resource(node), Outcome(physical_id=external_id))
        if found is None:
            raise level.scope.error(BadProperty("the project has no such resource", "resources", name, "external_id"))
        level.outcomes[name] = replace(found, reference=found.reference or found.physical_id or external_id)

    async def _plan_nested(self, level: Forecast, name: str, wanted: Evaluated, kept: Node | None) -> None:
        """Its own entry is the last one so far."""
        index, kind = len(self.resources) - 1, level.scope.resources[name].type
        entry, data = self.resources[index], kept.data if kept else {}
        identity = self.tree.identity(kept.id) if kept else Identity(project_id=self.preview.project)
        reference = kept.id if kept else level.reference(name)
        inside = partial(
            Forecast,
            stack_id=kept.id if kept else "",
            is_read=level.matters(name),
            is_certain=bool(kept) or entry.is_certain,
        )
        if not isinstance(kind, Group):
            inner = inside(await self.compute(partial(level.scope.child, name, wanted, identity)))
            await self.plan(inner)
            attributes, level.errors[name] = await self.compute(inner.as_attributes)
            level.outcomes[name] = Outcome(attributes, reference=attributes.get("OS::stack_id") or reference)
        elif (
            members := await self.compute(partial(kind.members, wanted.properties, data, wanted.update_policy))
        ) is None:
            level.opaque.add(name)
            level.outcomes[name] = Outcome(reference=reference)
            entry = replace(entry, reason="its members are known only later, so this plan does not cover them")
        else:
            inner = inside(await self.compute(partial(level.scope.group, name, members, identity)))
            await self.plan(inner, is_scaling=kind.is_scaling_group)
            outcomes = {key: (inner.scope.resources[key].schema, each) for key, each in inner.outcomes.items()}
            outcome = await self.compute(partial(kind.outcome, outcomes, data))
            level.outcomes[name] = replace(outcome, reference=reference)
            level.opaque.update([name] * bool(inner.opaque))
            if policy := kind.rolling_policy(wanted.properties, wanted.update_policy):
                entry = replace(entry, reason=entry.reason or self._roll(index, policy["max_batch_size"]))
        if entry.action == "keep" and (changes := [each for each in self.resources[index:] if each.action != "keep"]):
            entry = replace(entry, action="update", is_certain=any(each.is_certain for each in changes))
        self.resources[index] = entry

    def _roll(self, index: int, batch_size: int) -> str:
        """In a rolling update, only one batch of replacements needs room beside what it replaces."""
        depth = self.resources[index].path.count("/") + 1
        replaced = [
            (each.path.split("/")[depth], each.path) for each in self.resources[index + 1 :] if each.action == "replace"
        ]
        first = set(list(dict(replaced))[:batch_size])
        for path in (path for member, path in replaced if member not in first):
            self.preview.demands.pop(path, None)
        return f"its members are replaced {batch_size} at a time" if replaced else ""

    async def _data_at_risk(self, node: Node, *, is_certain: bool = True) -> str:
        try:
            data = await node.type.data_at_risk(self._resource(node)) if node.is_own else ""
            if data and is_certain and (refusal := node.type.refusal_to_destroy(node.properties)):
                self.preview.refuse(f"{self.tree.path(node)}: {refusal}")
        except ServiceError as error:
            data = f"whatever data it holds, which can't be checked now ({error})"
        return data and without_secrets(data, node.state.properties, node.state.secret)

    def _resource(self, node: Node) -> RecordedResource:
        return RecordedResource(self.tree, node, self.preview.ask)
