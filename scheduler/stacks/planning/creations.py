"""Chooses which creation of a resource an update goes on with. Pure.

After a failed update a name can have several: the old one, and its replacement. Going back to the old template must find
the old one again, with its data.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from scheduler.stacks.hot.schema import BadProperty, Values
from scheduler.stacks.planning.changes import Decision, Existing, decide
from scheduler.stacks.resource_type import ResourceType
from scheduler.stacks.state import Node


def choose(
    kind: ResourceType, creations: Sequence[Node], wanted: Values, external_id: str = "", *, undone: int | None = None
) -> tuple[Node, Decision] | None:
    """Return the creation that is nearest to the wanted properties, and what to do with it. None if none has begun.

    A node in the phase `creating` that is not to be replaced has its creation finished. A rollback gives the number of
    the operation that is `undone`, whose creations come last. Raises BadProperty for a change that can't be made.
    """
    options = []
    refusal = None
    for node in creations:
        if node.state.phase == "new":
            continue
        try:
            options.append((node, _decide(kind, node, wanted, external_id)))
        except BadProperty as error:
            if node.record.is_current:
                refusal = error

    def rank(option: tuple[Node, Decision]) -> tuple[bool, ...]:
        """Return the drawbacks of an option, the worst first."""
        node, decision = option
        return (
            decision.action == "replace",
            node.state.created_by == undone,
            node.state.phase != "created",
            decision.action != "keep",
            not node.record.is_current,
        )

    if refusal and all(decision.action == "replace" for _, decision in options):
        raise refusal
    return min(options, key=rank, default=None)


def _decide(kind: ResourceType, node: Node, wanted: Values, external_id: str) -> Decision:
    """Say whether one creation can be kept or updated, or must be replaced. It may be external or unfinished."""
    state = node.state
    if external_id and not state.external_id and state.phase == "created":
        raise BadProperty("the stack has created this resource, so it takes no external_id; retain and remove it first")
    if external_id or state.external_id:
        is_same = (external_id, kind.name) == (state.external_id, node.record.kind) and not state.fault
        return Decision("keep") if is_same else Decision("replace", reason=state.fault or "its external_id changes")
    # A nested stack keeps what is left in it, and gets the rest again.
    fault = "its deletion has begun" if state.phase == "deleting" and not node.is_nested else state.fault
    existing = Existing(node.record.kind, state.properties, fault, {*state.stale, *state.drifted})
    if state.phase == "creating" and not node.is_nested and not fault:
        if (node.record.kind, state.properties) == (kind.name, wanted):
            return Decision("keep")
        existing = replace(existing, fault="its creation was interrupted")
    return decide(kind, existing, wanted)
