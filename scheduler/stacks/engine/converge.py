"""Brings each resource of a template to its wanted state: keeps, creates, updates or replaces it.

Creation, update, rollback and the restart after a crash are all this one walk. What it leaves over is deleted
afterwards (`removal.py`), so a replaced resource stays until all others use its replacement.

Invariants:
- A row says that a step has begun before its first request is sent.
- A resource is recorded with new properties only once it has them. Until then they are `stale`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Set
from functools import partial
from typing import Final

import trio

from scheduler.records.applications.stacks import COMPLETE, CREATE, FAILED, IN_PROGRESS, UPDATE, StackResourceRecord
from scheduler.stacks.engine.actions import inspect
from scheduler.stacks.engine.graph import walk
from scheduler.stacks.engine.members import template_digest
from scheduler.stacks.engine.removal import clean_up, remove
from scheduler.stacks.engine.run import Refused, Run, consent_needed
from scheduler.stacks.engine.scopes import Level, recorded_values
from scheduler.stacks.engine.step import RunningStep
from scheduler.stacks.hot.definition import Evaluated
from scheduler.stacks.hot.schema import BadProperty, Member, Schema, Values
from scheduler.stacks.planning.changes import Decision
from scheduler.stacks.planning.creations import choose
from scheduler.stacks.resource_type import Outcome, ResourceFailed
from scheduler.stacks.state import NESTED_TEMPLATE, Node, State, reference_digest

GRACE_S: Final = 10.0
"""After a failure, the running steps of that template get this long. A later update finishes the interrupted ones."""
ROWS_PER_COMMIT: Final = 200
DEPENDENCIES_PER_TURN: Final = 200
ROW_COUNT_MAX: Final = 12_000
"""The largest stack with a replacement of every resource, and some spares. Validation can't know what groups grow to."""


async def converge(run: Run, level: Level, source_id: str, grace_s: float = GRACE_S) -> None:
    """Keep, create, update or replace each resource of one root or nested stack, in the order of their dependencies.

    It deletes no leftovers, but notes the wanted names in `run.wanted` for `clean_up`. Raises ResourceFailed.
    """
    definitions = level.scope.resources
    changes = {}
    for index, name in enumerate(definitions, 1):
        if len(definitions[name].depends_on) > DEPENDENCIES_PER_TURN:
            await trio.lowlevel.checkpoint()
        changes[name] = Change(run, level, name, source_id)
        if index % ROWS_PER_COMMIT == 0:
            await run.journal.commit()
    graph = {name: each.depends_on for name, each in definitions.items()}
    await walk(graph, lambda name: changes.pop(name).apply(), run, grace_s=grace_s)
    run.wanted[level.stack_id] = set(definitions)


class Change:
    """The work on one name of a template. `node` is the creation that it concerns at the moment."""

    def __init__(self, run: Run, level: Level, name: str, source_id: str) -> None:
        """Find the current row of this name, or add one."""
        self.run = run
        self.level = level
        self.name = name
        self.source_id = source_id
        self._journal = run.journal
        self._definition = level.scope.resources[name]
        self._type = self._definition.type or NESTED_TEMPLATE
        self._external_id = str(self._definition.external_id or "")
        node = run.tree.current(level.stack_id, name)
        if node and node.state.phase == "new" and node.record.kind != self._type.name:
            self._journal.remove(node)
        self.node = run.tree.current(level.stack_id, name) or self._add_node()
        self.wanted = Evaluated({}, {}, {})

    async def apply(self) -> None:
        """Bring the resource to the state that its template wants. A failure is recorded, and raised as StepFailed."""
        try:
            await self._apply()
        except Exception as error:
            if isinstance(error, BadProperty):
                error = self.level.scope.locate(self.name, error, self.wanted.properties)
            action = CREATE if self.node.state.phase in ("new", "creating") else UPDATE
            raise self.run.failure(self.node, action, error, self._redact) from None

    async def update_alone(self) -> None:
        """Update only this resource, with the properties that it has, because a signal has asked for that."""
        self.wanted = recorded_values(self.node)
        await self._perform(UPDATE)
        self._journal.set_status(self.node, UPDATE, COMPLETE)

    async def _apply(self) -> None:
        """Evaluate the resource's properties, decide whether to create, replace, update or keep it, and do so."""
        run = self.run
        if set(self.node.state.hooks) != self._definition.hooks:
            self._journal.set_state(self.node, hooks=sorted(self._definition.hooks))
        if self.node.state.phase == "created" and not run.has_created(self.node):
            await run.pause_at(self.node, "pre-update")
            if run.tree.stack.converges and not run.is_unattended:
                await inspect(run, self.node)
        self.wanted = await run.compute(partial(self.level.scope.evaluate, self.name, self.level))
        if self._type.is_link and self.node.state.phase == "new" and not self._external_id:
            self._take_over_renamed()
        undone = run.operation if run.is_rollback else None
        chosen = choose(self._type, self._creations(), self.wanted.properties, self._external_id, undone=undone)
        if chosen is None:
            return await self._create()
        node, decision = chosen
        decision = self._allowed_decision(node, decision)
        if decision.action == "replace":
            return await self._replace()
        await self._make_current(node)
        if node.state.phase != "created":
            return await self._finish_creation()
        return await self._update(decision.changed)

    async def _finish_creation(self) -> None:
        """Complete a creation that was interrupted.

        What an earlier operation has begun may have been changed outside since. A converging update repairs that too.
        """
        run = self.run
        node = self.node
        await self._create()
        is_converging = run.tree.stack.converges and not run.is_unattended
        if not is_converging or run.has_created(node) or node.is_nested:
            return
        await inspect(run, node)
        chosen = choose(self._type, [node], self.wanted.properties, self._external_id)
        if chosen is None:
            return
        _, decision = chosen
        if decision.action == "update":
            await run.pause_at(node, "pre-update")
            await self._update(self._allowed_decision(node, decision).changed)

    def _take_over_renamed(self) -> None:
        """Adopt the row of an equal link that has left the template, because this one is that link under a new name.

        Otherwise deleting the old one at the end would undo both.
        """
        for old in self.level.dropped:
            is_whole = old.state.phase == "created" and old.record.is_current and not old.state.external_id
            if is_whole and old.record.kind == self._type.name and old.properties == self.wanted.properties:
                self.level.dropped.remove(old)
                self._journal.remove(self.node)
                self._journal.move(old, self.level.stack_id, self.name)
                self.node = old
                return

    def _allowed_decision(self, node: Node, decision: Decision) -> Decision:
        """Return the decision to act on. Raises Refused if `restricted_actions` forbid it, except in a rollback.

        A type that every update replaces is kept if this operation has created it already, or is rolled back.
        """
        has_cause = decision.changed or decision.reason
        if not has_cause and (self.run.has_created(node) or self.run.is_rollback):
            return Decision("keep")
        is_restricted = decision.action in self._definition.restricted_actions and node.state.phase == "created"
        if is_restricted and not self.run.is_rollback:
            raise Refused(f"{decision.action} is restricted for resource.")
        return decision

    async def _replace(self) -> None:
        """Create a replacement, and leave the old resource for `clean_up`. Raises Refused if its data needs consent."""
        old = self._creations()
        for each in old:
            await self.run.require_consent(each)
        if self.node.state.phase != "new":
            self._journal.set_columns(self.node, is_current=False)
            self.node = self._add_node()
        await self._create()

    async def _make_current(self, node: Node) -> None:
        """Make this creation the current one, as when a replacement is rolled back, and reclaim what it gave up."""
        if node is not self.node:
            await self.run.require_consent(self.node)
            self._journal.set_columns(self.node, is_current=False)
            self._journal.set_columns(node, is_current=True)
            self.node = node
        if node.state.is_released:
            await self._release_other_creations()
            await self._journal.commit()
            await self.run.attempt(node, partial(node.type.reclaim, RunningStep(self.run, node)))
            self._journal.set_state(node, is_released=False)

    async def _release_other_creations(self) -> None:
        """Have the other creations of this name give up what this one needs, such as an address.

        Nothing uses an unfinished one, so it is deleted at once.
        """
        for other in (each for each in self._creations() if each is not self.node):
            if other.state.phase != "created":
                await remove(self.run, other)
            elif other.record.kind == self._type.name and not other.state.external_id:
                self._journal.set_state(other, is_released=True)
                await self._journal.commit()
                release = partial(other.type.release, RunningStep(self.run, other), self.wanted.properties)
                await self.run.attempt(other, release, self._redact)

    async def _create(self) -> None:
        """Create the current node's resource in the cloud, with its hooks, and record it.

        It also finishes a begun creation.
        """
        node = self.node
        await self.run.pause_at(node, "pre-create")
        await self._release_other_creations()
        if node.state.phase == "new":
            self._journal.set_state(
                node,
                phase="creating",
                created_by=node.state.created_by or self.run.operation,
                external_id=self._external_id,
                # Release 0.4 would take a kept row for a leftover, and delete it.
                keeps_data=self._type.is_scaling_group and self.run.tools.has_format_5(),
            )
        has_nested_stack = self._type is NESTED_TEMPLATE or self._type.member_property
        if has_nested_stack and not self._external_id:
            self._journal.set_columns(node, nested_name=self.run.tree.default_name(node.record))
            self._journal.set_state(node, physical_id=node.id)
        self._record_wanted()
        try:
            await self._perform(CREATE)
        except Exception:
            # A nested stack is not replaced: it keeps what has succeeded in it.
            self._journal.set_state(node, fault="" if node.is_nested else "its creation has failed")
            raise
        await self.run.pause_at(node, "post-create")
        self._journal.set_state(node, phase="created")
        self._journal.set_status(node, CREATE, COMPLETE)

    async def _update(self, changed: Set[str]) -> None:
        """Update the `changed` properties in place, and record the wanted values. A nested stack is walked even without any.

        Raises Refused if that would destroy data without consent.
        """
        node = self.node
        state = node.state
        needs_status = node.record.status in (FAILED, IN_PROGRESS) or state.metadata != self.wanted.metadata
        is_done = self.run.has_created(node) and node.record.source_id == self.source_id and not needs_status
        if changed or (node.is_nested and not is_done):
            data = self._type.data_dropped(node.properties, self.wanted.properties, state.secret)
            if data and not self.run.is_rollback and not self.run.may_destroy(node):
                raise Refused(consent_needed(self.run.tree.path(node), data))
            needs_status = True
            self._journal.set_state(node, stale=sorted(changed), needs=sorted({*state.needs, *self._needs()}))
            if self._type is NESTED_TEMPLATE:
                self._record_wanted()
            await self._perform(UPDATE, changed)
            if not self.run.has_created(node):
                await self.run.pause_at(node, "post-update")
        self._record_wanted()
        if needs_status:
            self._journal.set_status(node, UPDATE, COMPLETE)

    async def _perform(self, action: str, changed: Set[str] = frozenset()) -> None:
        """Commit that a creation or update has begun, have the type do it with retries, and record the outcome."""
        node = self.node
        tree = self.run.tree
        if (node.record.action, node.record.status) != (action, IN_PROGRESS):
            self._journal.set_status(node, action, IN_PROGRESS)
        await self._journal.commit()
        outcome = await self.run.attempt(node, partial(self._call_type, action, changed), self._redact)
        physical_id = outcome.physical_id or node.state.external_id or node.id
        reference = physical_id if outcome.reference is None else outcome.reference
        attributes = dict(outcome.attributes)
        if action == UPDATE:
            attributes.update(self._unchanged_attributes(changed))
        self._journal.set_state(node, attributes=attributes, physical_id=physical_id, reference=reference)
        if self._type is not NESTED_TEMPLATE and not self._external_id:
            digest = reference_digest(tree.secrets, tree.stack.project, reference)
            self._journal.set_columns(node, reference_digest=digest)

    def _unchanged_attributes(self, changed: Set[str]) -> Values:
        """Return the recorded attributes that a plan takes as unchanged by this update.

        They keep their values, because newer ones could change resources that the plan has not shown.
        """
        if self.node.is_nested or self._type.predict(self.wanted.properties):
            return {}
        affected = self._type.affected_attributes(changed)
        return {name: each for name, each in self.node.state.attributes.items() if name not in affected}

    async def _call_type(self, action: str, changed: Set[str]) -> Outcome:
        """Make one try at a creation or update, and return the outcome. An external resource is only looked up."""
        recorded = self.run.resource(self.node)
        if self._external_id:
            if found := await self._type.observe(recorded, Outcome(physical_id=self._external_id)):
                return found
            raise ResourceFailed(f"the external resource {self._external_id} does not exist; correct its external_id")
        if self._type is NESTED_TEMPLATE:
            return await self._converge_template()
        step = ChangingStep(self)
        if self._type.member_property:
            step.template_digest = await self.run.compute(partial(template_digest, self.level.scope, self.name))
        if action == CREATE:
            return await self._type.create(step)
        return await self._type.update(step, recorded.properties, changed)

    async def _converge_template(self) -> Outcome:
        """Converge the nested template that this resource is, and return its outputs as the resource's attributes."""
        run = self.run
        node = self.node
        bind = partial(self.level.scope.child, self.name, self.wanted, run.tree.identity(node.id))
        scope = await run.nested_scope(bind)
        inner = Level(run.tree, scope, node.id)
        await converge(run, inner, self.source_id)
        attributes, errors = await run.compute(partial(scope.as_attributes, inner))
        self._journal.set_state(node, output_errors=errors)
        return Outcome(attributes, reference=attributes.get("OS::stack_id"))

    def _record_wanted(self) -> None:
        """Put the template's properties, policies and dependencies into the node's row, which is then no longer stale."""
        node = self.node
        definition = self._definition
        needs = self._needs()
        earlier = {*node.state.needs, *node.state.needed} - set(needs)
        self._journal.set_columns(node, type=definition.type_name, source_id=self.source_id)
        self._journal.set_state(
            node,
            properties=dict(self.wanted.properties),
            metadata=dict(self.wanted.metadata),
            update_policy=dict(self.wanted.update_policy),
            deletion_policy=definition.deletion_policy,
            has_deletion_policy=definition.has_deletion_policy,
            secret=sorted(definition.secret),
            hooks=sorted(definition.hooks),
            requires=sorted(definition.depends_on),
            needs=needs,
            needed=sorted(earlier),
            stale=[],
            drifted=[],
        )

    def _add_node(self) -> Node:
        """Add and return the row of a new creation of this name. Raises ResourceFailed if the stack has too many."""
        tools = self.run.tools
        tree = self.run.tree
        definition = self._definition
        if len(tree.nodes) >= ROW_COUNT_MAX:
            raise ResourceFailed(f"a stack holds at most {ROW_COUNT_MAX} resources, with the replaced ones; split it")
        record = StackResourceRecord(
            id=tools.new_id(),
            root_id=tree.stack.id,
            stack_id=self.level.stack_id,
            name=self.name,
            type=definition.type_name,
            kind=self._type.name,
            created_s=tools.now_s(),
            source_id=self.source_id,
        )
        node = Node(record, State(requires=sorted(definition.depends_on), hooks=sorted(definition.hooks)))
        self._journal.add(node)
        return node

    def _creations(self) -> list[Node]:
        """Return the nodes of this name: the current one, and the replaced ones that are not deleted yet."""
        return self.run.tree.creations(self.level.stack_id, self.name)

    def _needs(self) -> list[str]:
        """Return the sorted ids of the current resources that this one depends on."""
        nodes = (self.run.tree.current(self.level.stack_id, name) for name in self._definition.depends_on)
        return sorted(each.id for each in nodes if each)

    def _redact(self, text: str) -> str:
        """Return the text without the secrets that the template gives this resource."""
        return self.level.scope.redact(text, self.name, self.wanted.properties)


class ChangingStep(RunningStep):
    """The step of a creation or update, which has a template."""

    def __init__(self, change: Change) -> None:
        super().__init__(change.run, change.node, change.wanted)
        self.scope = change.level.scope
        self._source_id = change.source_id

    async def apply_members(self, members: Mapping[str, Member | None]) -> Mapping[str, tuple[Schema, Outcome]]:
        """Converge the group's nested stack to these members, and delete the others. None leaves a member as it is.

        Returns the type and outcome of each member that is complete. Raises ResourceFailed.
        """
        run = self.run
        given = {name: each for name, each in members.items() if each is not None}
        scope = await run.nested_scope(partial(self.scope.group, self.name, given, run.tree.identity(self.id)))
        await converge(run, Level(run.tree, scope, self.id), self._source_id, math.inf)
        run.wanted[self.id] = set(members)
        await clean_up(run, self.id, untouched=members.keys() - given.keys())
        nodes = (run.tree.current(self.id, name) for name in members)
        return {each.name: (each.type, each.outcome) for each in nodes if each and each.state.phase == "created"}
