"""Check, suspend and resume. They walk the recorded resources, and read no template."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from scheduler.records.applications.stacks import CHECK, COMPLETE, IN_PROGRESS, RESUME, SUSPEND
from scheduler.stacks.engine.graph import Graph, merged_graph, reversed_graph, walk
from scheduler.stacks.engine.run import Run
from scheduler.stacks.engine.step import RunningStep
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import Outcome, ResourceFailed
from scheduler.stacks.state import Node, State


async def run_action(run: Run, stack_id: str, action: str) -> None:
    """Raises StepFailed. A check goes on after a failure, so that it finds all."""
    nodes = {
        each.id: each for each in run.tree.children(stack_id) if each.record.is_current and each.state.phase != "new"
    }

    async def visit(node_id: str) -> None:
        node = nodes[node_id]
        if action != CHECK and (node.state.external_id or not (node.is_nested or node.state.phase == "created")):
            return
        with run.recording_failure(node, action):
            run.journal.set_status(node, action, IN_PROGRESS)
            await run.journal.commit()
            if node.is_nested:
                await run_action(run, node.id, action)
            if action != CHECK:
                method = node.type.suspend if action == SUSPEND else node.type.resume
                await run.attempt(node, partial(method, RunningStep(run, node)))
            elif problem := await inspect(run, node):
                raise ResourceFailed(problem)
            run.journal.set_status(node, action, COMPLETE)

    def order() -> Graph:
        needs = merged_graph({key: () if action == CHECK else each.state.needs for key, each in nodes.items()}, {})
        return needs if action == RESUME else reversed_graph(needs)

    await walk(await run.compute(order), visit, run)


async def inspect(run: Run, node: Node) -> str:
    """Compare it with the cloud, and note what an update must repair. Returns that in words."""
    state = node.state
    if state.phase != "created":
        return f"its {'deletion' if state.phase == 'deleting' else 'creation'} was not finished"
    if state.is_released:
        return "an update has not finished giving its parts back to it"
    seen = await run.attempt(node, partial(node.type.observe, run.resource(node), node.outcome))
    fault, differences = findings(state, seen)
    run.journal.set_state(node, fault=fault, drifted=sorted(differences))
    texts = (f"{name}: {'it was changed' if name in state.secret else text}" for name, text in differences.items())
    return fault or "; ".join(texts) or (seen.doubt if seen else "")


def findings(state: State, seen: Outcome | None) -> tuple[str, Mapping[str, str]]:
    """The fault and the differences that an observation shows."""
    fault = "it no longer exists" if seen is None else without_secrets(seen.fault, state.properties, state.secret)
    differences = {} if seen is None or state.external_id else seen.differences
    if state.is_marked:
        fault = state.fault
    return fault, differences
