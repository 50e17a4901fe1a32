"""Serves the updates that signals have asked for, such as a group's new size. The stack keeps its status.

Invariant: a request is taken off only in the commit that records the end of its update.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.applications.stacks import UPDATE, StackResourceRecord
from scheduler.stacks.engine.converge import Change
from scheduler.stacks.engine.operations import requested_updates
from scheduler.stacks.engine.run import Run, StepFailed
from scheduler.stacks.engine.scopes import Level
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.resource_type import ResourceFailed
from scheduler.stacks.state import Node, Tree, open_data

POLL_S: Final = 1.0


async def serve_requests(run: Run, timeout_s: float) -> None:
    """Run the updates that signals have asked for, each within `timeout_s`, until none is left.

    Groups scale side by side, unless one is inside the other. A failed update is recorded, and stops no other.
    """
    running: dict[str, set[str]] = {}  # by the id of a resource that is being updated, the ids of its lineage
    ended: list[str] = []
    pause = trio.CancelScope()

    async def serve(node: Node, count: int) -> None:
        with suppress(StepFailed), run.recording_failure(node, UPDATE):
            await _update(run, node, timeout_s)
        run.journal.write(partial(_subtract_requests, node.id, count))
        await run.journal.commit()
        ended.append(node.id)
        pause.cancel()

    async with trio.open_nursery() as nursery:
        while True:
            # Only before the read, which could otherwise show a request that has just been served.
            while ended:
                del running[ended.pop()]
            pause = trio.move_on_after(POLL_S)
            for record, data in await run.tools.database.transact(partial(_read_requests, run.tree)):
                lineage = {each.id for each in run.tree.lineage(record.id)}
                overlaps = any(key in lineage or record.id in above for key, above in running.items())
                if lineage and not overlaps:
                    running[record.id] = lineage
                    node = run.tree.nodes[record.id]
                    node.data = data
                    nursery.start_soon(serve, node, record.update_requests)
            if not running:
                return
            with pause:
                await trio.sleep_forever()


async def _update(run: Run, node: Node, timeout_s: float) -> None:
    """Update one resource with its recorded properties. Skips it if it, or a stack around it, is incomplete or replaced.

    Raises ResourceFailed, also after `timeout_s`.
    """
    if not all(each.is_usable for each in run.tree.lineage(node.id)):
        return None
    with trio.move_on_after(timeout_s):
        root = await run.attempt(node, partial(run.root_scope, node.record.source_id))
        scope = await run.attempt(node, partial(run.scopes.around, run.tree, root, node))
        level = Level(run.tree, scope, node.record.stack_id)
        return await Change(run, level, node.name, node.record.source_id).update_alone()
    raise ResourceFailed(f"Timed out after {timeout_s:g} s")


def _read_requests(tree: Tree, connection: Connection) -> list[tuple[StackResourceRecord, Values]]:
    """Return the rows of the resources whose update signals have asked for, each with its present data."""
    return [(each, open_data(connection, tree.secrets, each)) for each in requested_updates(connection, tree.stack.id)]


def _subtract_requests(resource_id: str, count: int, connection: Connection) -> None:
    """Take `count` served requests off a resource's row. Those that have come since stay."""
    left = store.get(connection, StackResourceRecord, resource_id).update_requests - count
    store.change(connection, StackResourceRecord, resource_id, update_requests=left)
