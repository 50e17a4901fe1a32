"""Keeps the data of the members that leave a scaling group; `planning/departures.py` says which.

Invariant: a kept row has moved to the root stack no later than the commit that begins its member's deletion.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from functools import partial

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ServiceError
from scheduler.records.applications.stacks import COMPLETE, UPDATE
from scheduler.stacks.engine.run import Run
from scheduler.stacks.planning.departures import departure_of, is_on, kept_name
from scheduler.stacks.state import Node, RecordedResource


async def keep_data(run: Run, member: Node) -> None:
    """Move the resources whose data must stay from a member that leaves its group to the root stack.

    Those whose data the template gives up go into `run.doomed`, so that deleting them needs no consent.
    """

    def data_of(node: Node) -> Awaitable[str]:
        return node.type.data_at_risk(run.resource(node))

    def is_undone(node: Node) -> bool:
        if run.is_rollback:
            return run.has_created(node) and not node.type.outlives_rollback
        return run.is_failed_scaling(member, node)

    decide = partial(departure_of, run.tree, member, run.resource, data_of, is_undone)
    departure = await run.attempt(member, decide)
    run.doomed |= departure.doomed
    kept = [run.tree.nodes[key] for key in departure.kept]
    around = run.tree.lineage(member.record.stack_id)
    outermost = around[0]
    is_retained = any(each.state.deletion_policy == "Retain" for each in around)
    for node in kept:
        below = [each.id for each in kept if is_on(node, each)]
        needs = sorted({outermost.id, *outermost.state.needs, *below})
        reason = f"Kept when {run.tree.path(member)} left its group: {departure.kept[node.id]}"
        _move_to_root(run, node, needs, reason)
        if is_retained:  # it must outlive the stack, as its group does
            run.journal.set_state(node, deletion_policy="Retain")


def _move_to_root(run: Run, node: Node, needs: list[str], reason: str) -> None:
    """Make a node a kept resource of the root stack, under a new name. It is deleted before the ids in `needs`."""
    journal = run.journal
    journal.move(node, run.tree.stack.id, kept_name(run.tree, node))
    journal.set_columns(node, is_current=False, source_id="")
    journal.set_state(node, is_kept=True, requires=[], needs=needs, needed=[], hooks=[])
    journal.set_status(node, UPDATE, COMPLETE, reason)


async def forget_kept(run: Run) -> None:
    """Drop the rows of the kept resources that users have deleted, or that the template now has as external ones."""
    forget_adopted(run)
    async for node in in_turns(run.tree.kept()):
        if await is_gone(run.resource(node)):
            run.journal.remove(node)


def forget_adopted(run: Run) -> None:
    """Drop the rows of the kept resources that the stack has as external ones. A failed update may have left both."""
    for node in run.tree.adopted():
        run.journal.remove(node)


async def is_gone(resource: RecordedResource) -> bool:
    """Ask the cloud whether a kept resource is deleted. False if the cloud can't tell."""
    node = resource.node
    with suppress(ServiceError):
        return await node.type.observe(resource, node.outcome) is None
    return False
