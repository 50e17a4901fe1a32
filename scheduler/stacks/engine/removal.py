"""Deletes resources, each before those that it uses. The rows have all that this needs: no template is read.

Invariant: a row goes only after its resource is gone, or is retained or external.
"""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from functools import partial

import trio

from ringstead_common.loop_turns import in_turns
from scheduler.errors import SchedulerError, ServiceError
from scheduler.records.applications.stacks import COMPLETE, DELETE, IN_PROGRESS, UPDATE
from scheduler.stacks.engine.graph import merged_graph, reversed_graph, walk
from scheduler.stacks.engine.keeping import keep_data
from scheduler.stacks.engine.run import Run
from scheduler.stacks.engine.step import RunningStep
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.state import Node


async def clean_up(run: Run, stack_id: str, untouched: Set[str] = frozenset()) -> None:
    """Delete a stack's resources that are replaced or not in `run.wanted`, also in its nested templates.

    Without an entry in `run.wanted`, that is all of them. The names in `untouched` stay. Raises StepFailed.
    """
    wanted = run.wanted.get(stack_id, set())
    if stack_id in run.wanted:
        await _keep_data_of_leaving_members(run, stack_id, wanted)
    is_deletion = run.tree.stack.action == DELETE
    present = [each for each in run.tree.children(stack_id) if is_deletion or not each.state.is_kept]
    nodes = {each.id: each for each in present if each.name not in untouched}
    leftovers = {key: each for key, each in nodes.items() if not each.record.is_current or each.name not in wanted}
    # A volume that has to stay must not lose its attachment first.
    for node in leftovers.values():
        await trio.lowlevel.checkpoint()
        with run.recording_failure(node, DELETE):
            await run.require_consent(node)

    async def visit(node_id: str) -> None:
        node = nodes[node_id]
        if node_id in leftovers:
            with run.recording_failure(node, DELETE):
                await remove(run, node)
        elif node_id in run.wanted:
            with run.recording_failure(node, UPDATE):
                await clean_up(run, node_id)

    if leftovers or any(key in run.wanted for key in nodes):
        needs = {key: each.state.needs for key, each in nodes.items()}
        needed = {key: each.state.needed for key, each in nodes.items()}
        order = await run.compute(lambda: reversed_graph(merged_graph(needs, needed)))
        await walk(order, visit, run)
    with_old_needs = [each for key, each in nodes.items() if each.state.needed and key not in leftovers]
    async for node in in_turns(with_old_needs):
        run.journal.set_state(node, needed=[])
    run.wanted.pop(stack_id, None)


async def _keep_data_of_leaving_members(run: Run, stack_id: str, wanted: Set[str]) -> None:
    """Keep the data of the members that leave, if the stack is a scaling group."""
    group = run.tree.nodes.get(stack_id)
    if group is None or not group.type.is_scaling_group:
        return
    for member in run.tree.children(stack_id):
        if member.name not in wanted:
            with run.recording_failure(member, DELETE):
                await keep_data(run, member)


async def remove(run: Run, node: Node) -> None:
    """Take a resource out of the stack: delete it in the cloud, with its hooks and nested stack, and drop its row.

    A retained, external or unbegun resource only loses its row. Raises Refused if its data needs consent.
    """
    journal = run.journal
    if node.is_own:
        await run.pause_at(node, "pre-delete")
        await run.require_consent(node)
        await run.attempt(node, run.access.log_in)
        await _begin_deletion(run, node)
        if node.is_nested:
            run.wanted.pop(node.id, None)
            await clean_up(run, node.id)
        await _delete(run, node)
        await run.pause_at(node, "post-delete")
        journal.set_status(node, DELETE, COMPLETE)
    elif node.state.phase != "new":
        journal.set_status(node, DELETE, COMPLETE, "It has left the stack, and was not deleted")
    journal.remove(node)


async def _begin_deletion(run: Run, node: Node) -> None:
    """Record that a deletion begins. Raises ResourceFailed, and leaves the resource usable, if a cancel came first."""
    phase = node.state.phase
    run.journal.set_state(node, phase="deleting")
    run.journal.set_status(node, DELETE, IN_PROGRESS)
    await run.journal.commit()
    try:
        run.stop_if_cancelled()
    except ResourceFailed:
        run.journal.set_state(node, phase=phase)
        raise


async def _delete(run: Run, node: Node) -> None:
    """Have the resource's type delete it, with retries.

    What the cloud refuses to delete is recorded as usable again, so that an update can keep or retain it.
    """
    try:
        await run.attempt(node, partial(node.type.delete, RunningStep(run, node)))
    except (SchedulerError, ServiceError):
        if node.state.physical_id and not node.is_nested:  # its creation has succeeded
            with suppress(SchedulerError, ServiceError):
                seen = await run.attempt(node, partial(node.type.observe, run.resource(node), node.outcome))
                if seen and not seen.fault:
                    run.journal.set_state(node, phase="created")
        raise


async def protect_new_data(run: Run) -> None:
    """Exempt this operation's new resources with data from its rollback, if it has consent to destroy other data.

    Call it before the old resources are deleted. The new ones may then hold the only copy.
    """
    if not run.tree.stack.consent:
        return
    for node in filter(run.has_created, run.tree.nodes.values()):
        if await run.attempt(node, partial(node.type.data_at_risk, run.resource(node))):
            run.journal.set_state(node, created_by=-1)
