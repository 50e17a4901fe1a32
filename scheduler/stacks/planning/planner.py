"""Plans a stack's creation, update or deletion.

Problem: Heat's preview compares templates. It misses the replacements that follow from others, and asks the cloud nothing.

Idea: walk the template as the engine does, with the same decisions, but put `Unknown` in the place of each value that a
change would produce. Whatever reads such a value counts as changed too. Each change is then checked with the cloud.

Rejected: a trial run in a transaction that is rolled back. It would lock the database for seconds, and can't cover pools.

Invariants: nothing is written. While the stack and the cloud stay as they are, the engine does no more than the plan says.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from typing import Final

from ringstead_common.loop_turns import in_turns
from scheduler.answers.stack_plans import PlannedAction, PlannedResource, PropertyChange
from scheduler.errors import ServiceError
from scheduler.records.applications.stacks import StackResourceRecord
from scheduler.requests.networks import ListNetworks
from scheduler.stacks.hot.definition import Evaluated, Identity
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.pacing import Compute, paced
from scheduler.stacks.hot.schema import BadProperty, Values
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.hot.sizes import LEFT_OUT, Room, size_of
from scheduler.stacks.planning import differences
from scheduler.stacks.planning.changes import Decision
from scheduler.stacks.planning.creations import choose
from scheduler.stacks.planning.departures import Departure, departure_of, is_on, kept_name, risks_data
from scheduler.stacks.planning.forecast import Forecast
from scheduler.stacks.planning.preview import CloudPreview
from scheduler.stacks.redaction import shown_id, without_secrets
from scheduler.stacks.resource_type import Outcome, ResourceType
from scheduler.stacks.state import NESTED_TEMPLATE, Node, RecordedResource, State, Tree
from scheduler.stacks.types.heat.group_rules import batches
from scheduler.stacks.types.heat.groups import Group
from scheduler.stacks.types.network.subnets import Subnet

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
    has_format_5: bool = True
    resources: list[PlannedResource] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    _surely_new: set[str] = field(default_factory=set)
    _room: Room = field(default_factory=Room)
    _change_count: int = 0

    async def plan(self, level: Forecast, *, is_scaling: bool = False) -> None:
        """Plan each resource of one root or nested stack, and the removal of those that it no longer has.

        With `is_scaling` the stack is a scaling group, whose members leave without consent.
        """
        for name in level.scope.resources:
            level.outcomes[name] = level.outcome_of_creation(name)
            try:
                await self._plan_resource(level, name)
            except TemplateError as error:
                level.opaque.add(name)
                self.preview.wiring.is_complete = False
                self.preview.add_problem(error)
        present = [each for each in self.tree.children(level.stack_id) if not each.state.is_kept]
        gone = [each for each in present if each.name not in level.scope.resources]
        if not is_scaling:
            reason = "it is no longer in the template" if level.scope.template.version else "it leaves its group"
            await self.remove(gone, reason)
            return
        for member in sorted(gone, key=lambda each: each.name):
            departure = await departure_of(self.tree, member, self._resource, self._data_of)
            await self.remove([member], "it leaves its group", departure)

    async def remove(self, nodes: Iterable[Node], reason: str = "", departure: Departure | None = None) -> None:
        """Plan to take resources out of the stack. `departure` is that of their member, if it leaves a scaling group."""
        begun = sorted((each for each in nodes if each.state.phase != "new"), key=lambda each: each.name)
        for node in begun:
            action: PlannedAction = "delete" if node.is_own else "retain"
            path = await self.compute(partial(self.tree.path, node))
            entry = PlannedResource(path, node.record.type, action, reason)
            if departure and node.id in departure.kept:
                name = kept_name(self.tree, node)
                why = f"the group shrinks, and the stack keeps {departure.kept[node.id]} as its resource {name}"
                entry = replace(entry, action="retain", reason=why)
            elif not departure:
                entry = replace(entry, data_at_risk=await self._data_at_risk(node))
            elif data := await self._data_at_risk(node):
                entry = replace(entry, reason=f"the group shrinks, which destroys {data}")
            self.resources.append(replace(entry, physical_id=shown_id(node), is_nested=node.is_nested))
            # A group deletes early, and a renamed link is kept. All else is deleted last, and holds its addresses.
            if node.type.is_link or self._is_in_group(node):
                self._mark_freed([node])
            if node.is_own:
                await self.remove(self.tree.children(node.id), departure=departure)

    def _is_in_group(self, node: Node) -> bool:
        """Tell whether the resource is inside a group, at any depth."""
        return any(isinstance(each.type, Group) for each in self.tree.lineage(node.record.stack_id))

    def _held_ids(self, node: Node) -> set[str]:
        """Return the ids under which the cloud knows what a resource holds in networks."""
        return {node.id, *node.type.held_ports(self._resource(node))}

    def _mark_freed(self, nodes: Iterable[Node]) -> None:
        """Note that these resources, with all inside them, may be gone before others need their addresses."""
        for node in nodes:
            self.preview.wiring.freed |= self._held_ids(node)
            self._mark_freed(self.tree.children(node.id))

    async def check_kept(self) -> None:
        """Note a problem for each subnet that the plan deletes while a kept database is on it. Call it after `plan`."""
        certain = [each for each in self.resources if each.is_certain]
        deleted = {each.physical_id: each.path for each in certain if each.action in ("delete", "replace")}
        subnets = [each for each in self.tree.nodes.values() if each.record.kind == Subnet.name and each.is_own]
        async for kept in in_turns(self.tree.kept()):
            for subnet in subnets:
                if subnet.id in deleted and is_on(kept, subnet) and await self._has_port_on(kept, subnet):
                    self.preview.add_problem(f"{deleted[subnet.id]}: the kept {kept.name} is on it; delete that first")

    async def _has_port_on(self, kept: Node, subnet: Node) -> bool:
        """Tell whether a kept database surely has a port on the subnet: it exists, and its network has no other subnet."""
        networks = await self.preview.ask(ListNetworks(self.preview.project, subnet.properties["network"]))
        is_only_subnet = len(networks) == 1 and len(networks[0].subnets) == 1
        return is_only_subnet and bool(await self._data_of(kept))

    async def _plan_resource(self, level: Forecast, name: str) -> None:
        """Plan one resource of a template: add its entry, check it with the cloud, and forecast its outcome.

        Its nested stack and its leftover creations get entries too. Raises TemplateError.
        """
        scope = level.scope
        definition = scope.resources[name]
        kind = definition.type or NESTED_TEMPLATE
        wanted = await self.compute(partial(scope.evaluate, name, level))
        creations = self.tree.creations(level.stack_id, name)
        try:
            chosen = choose(kind, creations, wanted.properties, str(definition.external_id or ""))
        except BadProperty as error:
            raise scope.locate(name, error, wanted.properties) from None
        node, decision = chosen or (None, Decision("replace"))
        entry = await self._entry(level, name, wanted.properties, node, decision)
        self.resources.append(entry)
        if entry.action in definition.restricted_actions and entry.is_certain:
            problem = BadProperty(f"the environment's restricted_actions forbid to {entry.action} it")
            self.preview.add_problem(scope.locate(name, problem))
        kept = None if decision.action == "replace" else node
        if kept is None:
            self.preview.creations[entry.path] = kind, wanted.properties
            if entry.is_certain:
                self._surely_new.add(entry.path)
        for each in creations:
            if each is node and each.state.phase == "created" and not each.state.is_released:
                if kept is None:
                    self.preview.wiring.replaced |= self._held_ids(each)
            elif not (each is kept and each.is_nested):
                self._mark_freed([each])
        if entry.is_nested:
            await self._plan_nested(level, name, wanted, kept)
        elif kept and entry.action == "keep":
            level.outcomes[name] = kept.outcome
        elif definition.external_id is None:
            await self._plan_change(level, name, kind, wanted.properties, kept, decision, entry)
        elif isinstance(definition.external_id, str) and self.checks_cloud:
            await self._find_external(level, name, kind, definition.external_id, wanted.properties)
        if node and not kept and node.is_own:
            await self.remove(self.tree.children(node.id), f"{entry.path} is replaced")
        await self.remove((each for each in creations if each is not node), "an unfinished update has left it over")

    async def _entry(
        self, level: Forecast, name: str, properties: Values, node: Node | None, decision: Decision
    ) -> PlannedResource:
        """Return a resource's entry in the plan: its action, the reasons, its changed properties and its data at risk.

        `node` is the creation that the `decision` is about; None for a new resource.
        """
        definition = level.scope.resources[name]
        kind = definition.type or NESTED_TEMPLATE
        is_external = definition.external_id is not None
        entry = PlannedResource(
            level.scope.path + name,
            definition.type_name,
            "create",
            "it exists already, and the stack only refers to it" if is_external else "",
            is_certain=level.is_certain and definition.is_certain,
            is_nested=(kind is NESTED_TEMPLATE or isinstance(kind, Group)) and not is_external,
            requires=tuple(sorted(definition.depends_on)),
            properties=await self._shown(properties, definition.secret) if self.with_properties else {},
        )
        is_replaced = decision.action == "replace"
        if node is None or (node.state.phase == "creating" and not is_replaced):
            return entry

        old = node.properties
        is_certain = await self._is_certain(old, properties, decision)
        if is_replaced and not node.is_own:
            effect = "the old one is not deleted"
        else:
            effect = kind.effect(properties, decision.changed, is_replaced=is_replaced)
        doubt = "" if definition.is_certain else "it is deleted if its condition turns out false"
        changes = await self._changes(old, properties, decision, {*definition.secret, *node.state.secret})
        if is_replaced or doubt:
            data_at_risk = await self._data_at_risk(node, is_certain=is_certain and not doubt)
        else:
            data_at_risk = kind.data_dropped(old, properties, node.state.secret)
        return replace(
            entry,
            action="update" if doubt and not is_replaced else decision.action,
            reason="; ".join(filter(None, (decision.reason, effect, doubt))),
            changes=changes,
            is_certain=entry.is_certain and (is_certain or bool(decision.reason)),
            data_at_risk=data_at_risk,
            physical_id=shown_id(node),
        )

    async def _is_certain(self, old: Values, new: Values, decision: Decision) -> bool:
        """Tell whether a decision holds, whatever the unknown values among the new properties turn out to be."""
        causes = [key for key in decision.replacing or decision.changed if old.get(key) != new.get(key)]
        if not causes:
            return True

        def has_sure_cause() -> bool:
            return any(differences.surely_differs(old.get(key), new.get(key), self._surely_new) for key in causes)

        return await self.compute(has_sure_cause)

    async def _shown(self, properties: Values, secret: Container[str]) -> Values:
        """Return the properties for an entry, with secrets masked; `LEFT_OUT` if the answer has no room for them."""
        size = await self.compute(partial(size_of, properties))
        if not self._room.takes(size):
            return LEFT_OUT
        return await self.compute(partial(differences.shown_properties, properties, secret))

    async def _changes(
        self, old: Values, new: Values, decision: Decision, secret: Container[str]
    ) -> tuple[PropertyChange, ...]:
        """Describe a resource's changed properties. Once the plan has `CHANGE_COUNT_MAX` such lines, return none."""
        if not decision.changed or self._change_count >= CHANGE_COUNT_MAX:
            return ()
        changes = await self.compute(partial(differences.describe, old, new, decision, secret))
        self._change_count += len(changes)
        return changes

    async def _plan_change(
        self,
        level: Forecast,
        name: str,
        kind: ResourceType,
        properties: Values,
        kept: Node | None,
        decision: Decision,
        entry: PlannedResource,
    ) -> None:
        """Check the creation, replacement or update of a plain resource with the cloud, and forecast its outcome.

        `kept` is the creation that stays; None if there will be a new one.
        """
        old = self._resource(kept) if kept and kept.state.phase == "created" else None
        if self.checks_cloud:
            node = kept or self.tree.current(level.stack_id, name)
            self.preview.predecessor_id = node.id if node else ""
            has_begun = kept is not None and old is None
            is_wanted = level.is_certain and level.scope.resources[name].is_certain
            is_certain = is_wanted and (entry.is_certain or old is not None)
            await self.preview.check(level.scope, name, properties, old, is_certain=is_certain, has_begun=has_begun)
        if kept and old:
            level.outcomes[name] = level.outcome_of_update(name, kind, kept.outcome, decision.changed)
        if predicted := kind.predict(properties):
            reference = level.reference(name) if predicted.reference is None else predicted.reference
            level.outcomes[name] = replace(predicted, reference=reference)

    async def _find_external(
        self, level: Forecast, name: str, kind: ResourceType, external_id: str, properties: Values
    ) -> None:
        """Look an external resource up in the cloud, and take what is found as its outcome.

        Raises TemplateError if it is absent.
        """
        record = StackResourceRecord(external_id, self.tree.stack.id, level.stack_id, name, kind.name, kind.name, 0.0)
        node = Node(record, State(properties=properties, external_id=external_id))
        self.preview.creations.pop(level.scope.path + name, None)
        found = await kind.observe(self._resource(node), Outcome(physical_id=external_id))
        if found is None:
            raise level.scope.error(BadProperty("the project has no such resource", "resources", name, "external_id"))
        level.outcomes[name] = replace(found, reference=found.reference or found.physical_id or external_id)

    async def _plan_nested(self, level: Forecast, name: str, wanted: Evaluated, kept: Node | None) -> None:
        """Plan the inside of a nested template or group, and forecast its outcome.

        Its own entry must be the last one so far. That becomes an update if anything inside changes.
        """
        index = len(self.resources) - 1
        kind = level.scope.resources[name].type
        if isinstance(kind, Group):
            await self._plan_group(level, name, kind, wanted, kept)
        else:
            inner = await self._inner_level(level, name, kept, partial(level.scope.child, name, wanted))
            reference = kept.id if kept else level.reference(name)
            await self.plan(inner)
            attributes, level.errors[name] = await self.compute(inner.as_attributes)
            level.outcomes[name] = Outcome(attributes, reference=attributes.get("OS::stack_id") or reference)
        entry = self.resources[index]
        if entry.action != "keep":
            return
        changes = [each for each in self.resources[index:] if each.action != "keep"]
        if changes:
            is_certain = any(each.is_certain for each in changes)
            self.resources[index] = replace(entry, action="update", is_certain=is_certain)

    async def _inner_level(
        self, level: Forecast, name: str, kept: Node | None, bind: Callable[[Identity], Bound]
    ) -> Forecast:
        """Bind the nested stack of the resource whose entry is the last one so far, and return its empty forecast."""
        identity = self.tree.identity(kept.id) if kept else Identity(project_id=self.preview.project)
        return Forecast(
            await self.compute(partial(bind, identity)),
            stack_id=kept.id if kept else "",
            is_read=level.is_read_by_others(name),
            is_certain=kept is not None or self.resources[-1].is_certain,
        )

    async def _plan_group(self, level: Forecast, name: str, kind: Group, wanted: Evaluated, kept: Node | None) -> None:
        """Plan a group's members and its rolling update, and forecast its outcome. Its entry is the last one so far."""
        index = len(self.resources) - 1
        entry = self.resources[index]
        data = kept.data if kept else {}
        reference = kept.id if kept else level.reference(name)
        members = await self.compute(partial(kind.members, wanted.properties, data, wanted.update_policy))
        if members is None:
            level.opaque.add(name)
            self.preview.wiring.is_complete = False
            if kept:
                self._mark_freed(self.tree.children(kept.id))
            level.outcomes[name] = Outcome(reference=reference)
            reason = "its members are known only later, so this plan does not cover them"
            self.resources[index] = replace(entry, reason=reason)
            return

        inner = await self._inner_level(level, name, kept, partial(level.scope.group, name, members))
        await self.plan(inner, is_scaling=kind.is_scaling_group)
        keeps_data = kept.state.keeps_data if kept else self.has_format_5
        if kind.is_scaling_group and not keeps_data:
            await self._warn_of_loss(level.scope, name)
        outcomes = {key: (inner.scope.resources[key].schema, each) for key, each in inner.outcomes.items()}
        outcome = await self.compute(partial(kind.outcome, outcomes, data))
        level.outcomes[name] = replace(outcome, reference=reference)
        if inner.opaque:
            level.opaque.add(name)

        policy = kind.rolling_policy(wanted.properties, wanted.update_policy)
        if not policy:
            self._mark_replaced_freed(index)
        elif kept:
            notes = [self._plan_rolling_batches(index, policy["max_batch_size"])]
            spares = await self._spares(kind, kept, wanted.properties, index, list(members), policy)
            if spares:
                await self._check_spares(level, name, kind, wanted.properties, spares)
                noun = "member" if len(spares) == 1 else "members"
                notes.append(f"it has {len(spares)} spare {noun} meanwhile")
            self.resources[index] = replace(entry, reason=entry.reason or "; ".join(filter(None, notes)))

    async def _warn_of_loss(self, scope: Bound, name: str) -> None:
        """Warn of a scaling group that deletes its members' data, unless its template says so."""
        if await self.compute(partial(risks_data, scope, name)):
            self.warnings.append(
                f"{scope.path}{name}: when this group shrinks, also by an alarm, it deletes the volumes, databases and"
                " buckets of the members that leave. Give them `deletion_policy: Retain`, or `Delete` to agree"
            )

    def _plan_rolling_batches(self, index: int, batch_size: int) -> str:
        """Count only the first batch of a group's replacements against the cloud's room. Its entry is at `index`.

        In a rolling update, only one batch needs room beside what it replaces. Returns a note for the group's entry; empty
        if nothing is replaced.
        """
        depth = self.resources[index].path.count("/") + 1
        paths_by_member: dict[str, list[str]] = {}
        for each in self.resources[index + 1 :]:
            if each.action == "replace":
                member = each.path.split("/")[depth]
                paths_by_member.setdefault(member, []).append(each.path)
        for paths in list(paths_by_member.values())[batch_size:]:
            for path in paths:
                self.preview.demands.pop(path, None)
                self.preview.wiring.mark_uncertain(path)
        return f"its members are replaced {batch_size} at a time" if paths_by_member else ""

    def _mark_replaced_freed(self, index: int) -> None:
        """Note that the group at `index` frees the addresses of what it replaces, before the resources after it begin."""
        ids = [each.physical_id for each in self.resources[index + 1 :] if each.action == "replace"]
        self._mark_freed(self.tree.nodes[key] for key in ids if key in self.tree.nodes)

    async def _spares(
        self, kind: Group, group: Node, properties: Values, index: int, names: list[str], policy: Values
    ) -> list[str]:
        """Return the names of the spare members that a group's rolling update is sure to add. Its entry is at `index`."""
        prefix = f"{self.resources[index].path}/"
        changing = {each.path for each in self.resources[index + 1 :] if each.action != "keep" and each.is_certain}
        members = [each for each in self.tree.children(group.id) if each.record.is_current]
        is_current = {each.name: prefix + each.name not in changing for each in members}
        unhealthy = {*group.data.get("unhealthy", ()), *group.data.get("batch", ())}
        unhealthy |= {each.name for each in members if not each.is_usable or each.state.fault}

        def spares() -> list[str]:
            steps = batches(names, is_current, unhealthy, kind.spare_names(properties, group.data), policy)
            serving = is_current.keys() - unhealthy
            known = {*names, *is_current}
            first = takewhile(lambda batch: serving.isdisjoint(batch.changed), paced(steps))
            return [name for batch in first for name in batch.changed if name not in known]

        return await self.compute(spares)

    async def _check_spares(
        self, level: Forecast, name: str, kind: Group, properties: Values, names: list[str]
    ) -> None:
        """Check the creation of spare members. They are gone at the end, so the plan has no entries for them."""
        if not self.checks_cloud:
            return

        def bind() -> Bound:
            members = {each: kind.member(properties, each) for each in paced(names)}
            return level.scope.group(name, members, Identity(project_id=self.preview.project))

        apart = replace(self, resources=[], warnings=[])
        await apart.plan(Forecast(await self.compute(bind), ""))
        self.preview.spares[level.scope.path + name] = {each.path for each in apart.resources}

    async def _data_at_risk(self, node: Node, *, is_certain: bool = True) -> str:
        """Describe the data that deleting this resource would destroy; empty if there is none.

        If the deletion `is_certain`, and the type refuses to destroy that data, the plan gets a problem.
        """
        try:
            data = await node.type.data_at_risk(self._resource(node)) if node.is_own else ""
            if data and is_certain:
                refusal = node.type.refusal_to_destroy(node.properties)
                if refusal:
                    self.preview.add_problem(f"{self.tree.path(node)}: {refusal}")
        except ServiceError as error:
            data = f"whatever data it holds, which can't be checked now ({error})"
        return without_secrets(data, node.state.properties, node.state.secret)

    async def _data_of(self, node: Node) -> str:
        """Describe the data that this resource holds, and note no problem."""
        return await self._data_at_risk(node, is_certain=False)

    def _resource(self, node: Node) -> RecordedResource:
        """Return the node as its type sees it. Its requests only read, and are cached."""
        return RecordedResource(self.tree, node, self.preview.ask)
