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
    """Check, suspend or resume the resources of a stack and its nested stacks. Raises StepFailed.

    A resumption follows the dependencies, and a suspension goes against them. A check ignores them, so that it goes on
    after a failure and finds all.
    """
    current = (each for each in run.tree.children(stack_id) if each.record.is_current)
    nodes = {each.id: each for each in current if each.state.phase != "new"}

    async def visit(node_id: str) -> None:
        node = nodes[node_id]
        is_running = node.is_nested or node.state.phase == "created"
        if action != CHECK and (node.state.external_id or not is_running):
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
        recorded = {key: () if action == CHECK else each.state.needs for key, each in nodes.items()}
        needs = merged_graph(recorded, {})
        return needs if action == RESUME else reversed_graph(needs)

    await walk(await run.compute(order), visit, run)


async def inspect(run: Run, node: Node) -> str:
    """Compare a resource with the cloud, and note in its state what an update must repair.

    Returns what is wrong with it in words; empty if nothing is.
    """
    state = node.state
    if state.phase != "created":
        unfinished = "deletion" if state.phase == "deleting" else "creation"
        return f"its {unfinished} was not finished"
    if state.is_released:
        return "an update has not finished giving its parts back to it"
    seen = await run.attempt(node, partial(node.type.observe, run.resource(node), node.outcome))
    fault, differences = findings(state, seen)
    run.journal.set_state(node, fault=fault, drifted=sorted(differences))
    if fault:
        return fault
    if differences:
        shown = {name: "it was changed" if name in state.secret else text for name, text in differences.items()}
        return "; ".join(f"{name}: {text}" for name, text in shown.items())
    return seen.doubt if seen else ""


def findings(state: State, seen: Outcome | None) -> tuple[str, Mapping[str, str]]:
    """Return the fault that an observation shows, and the differences by property. `seen` is None if it is gone.

    A fault that a user has marked stays. An external resource has no differences.
    """
    if state.is_marked:
        fault = state.fault
    elif seen is None:
        fault = "it no longer exists"
    else:
        fault = without_secrets(seen.fault, state.properties, state.secret)
    differences = {} if seen is None or state.external_id else seen.differences
    return fault, differences
