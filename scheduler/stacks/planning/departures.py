"""Decides what becomes of the data of a member that leaves its scaling group. The plan and the engine both decide here.

Problem: an alarm shrinks a group, so nobody is there to agree to a loss of data. Refusing would stop the scaling.

Idea: the member goes, but its resources with data are *kept*: their rows move to the root stack. There they are listed
like any resource, updates leave them alone, and the stack's deletion deletes them in the right order.

Rejected: retaining them. Nothing would list them, and a database would block the deletion of the stack's network.

Invariant: a member's data is destroyed only if the template says so, if the work that is being undone has created it, or
if its group is from before data format 5.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ringstead_common.loop_turns import in_turns
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.scope import Scope
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import Resource, ResourceType
from scheduler.stacks.state import Node, Tree
from scheduler.stacks.types.network.networks import Net
from scheduler.stacks.types.network.subnets import Subnet


@dataclass
class Departure:
    """The resources of one member, by id.

    kept     those that stay, each with its data in words
    doomed   those whose data may be destroyed without consent
    """

    kept: dict[str, str] = field(default_factory=dict)
    doomed: set[str] = field(default_factory=set)


async def departure_of(
    tree: Tree,
    member: Node,
    resource_of: Callable[[Node], Resource],
    data_of: Callable[[Node], Awaitable[str]],
    is_undone: Callable[[Node], bool] = lambda _: False,
) -> Departure:
    """Decide which resources of a leaving member are kept, and whose data may be destroyed. Raises ServiceError.

    `data_of` gives a resource's `data_at_risk`. `is_undone` tells whether the work that is being undone has created it.
    """
    nodes = list(tree.deleted_with(member))
    if not tree.nodes[member.record.stack_id].state.keeps_data:
        return Departure(doomed={each.id for each in nodes})
    departure = Departure()
    async for node in in_turns(nodes):
        if is_undone(node) or is_told_to_delete(tree, member, node):
            departure.doomed.add(node.id)
        departure.doomed.update(await node.type.deleted_along(resource_of(node)))
    async for node in in_turns(nodes):
        if node.id not in departure.doomed and (data := await data_of(node)):
            departure.kept[node.id] = without_secrets(data, node.state.properties, node.state.secret)
    for kind, noun in ((Subnet, "subnet"), (Net, "network")):
        staying = [tree.nodes[key] for key in departure.kept]
        async for node in in_turns(nodes):
            if isinstance(node.type, kind) and any(is_on(each, node) for each in staying):
                departure.kept[node.id] = f"the {noun} of a kept database"
    return departure


def is_told_to_delete(tree: Tree, member: Node, node: Node) -> bool:
    """Tell whether the template says to delete a member's resource: on itself, on its group, or between the two."""
    if node.type.refusal_to_destroy(node.properties):
        return False
    lineage = tree.lineage(node.id)
    from_group = lineage[lineage.index(member) - 1 :]
    named = [each.state.deletion_policy for each in from_group if each.state.has_deletion_policy]
    return node.type.destroys_only_on_request or any(policy != "Retain" for policy in named)


def risks_data(scope: Scope[ResourceType], name: str) -> bool:
    """Tell whether a template's group has members with data, of which the template does not say what becomes of it."""
    definition = scope.resources[name]
    is_given_up = definition.has_deletion_policy and definition.deletion_policy != "Retain"
    return not is_given_up and _has_data_inside(scope, name)


def _has_data_inside(scope: Scope[ResourceType], name: str) -> bool:
    """Tell whether a group or nested template contains a resource that can hold data and has no deletion policy."""
    sample = scope.sample(name)
    if sample is None:
        return False
    inner = sample[0]
    return any(_is_unprotected(inner, each) for each in paced(inner.resources))


def _is_unprotected(scope: Scope[ResourceType], name: str) -> bool:
    """Tell whether a template's own resource has no deletion policy, although it or something inside it can hold data."""
    definition = scope.resources[name]
    if definition.has_deletion_policy or definition.external_id:
        return False
    if _has_data_inside(scope, name):
        return True
    kind = definition.type
    if kind is None or kind.destroys_only_on_request:
        return False
    return type(kind).data_at_risk is not ResourceType.data_at_risk


def is_on(user: Node, other: Node) -> bool:
    """Tell whether `other` is a network or subnet that can't be deleted while `user` exists."""
    if isinstance(other.type, Net):
        return user.state.properties.get("network") == other.id
    if other.record.kind == Subnet.name:
        return ("subnet on", other.state.properties.get("network")) in user.type.waits_for(user.properties)
    return False


def kept_name(tree: Tree, node: Node) -> str:
    """Return the name that a kept resource gets in the root stack. Spares reuse their names, so it has a part of the id."""
    words = tree.path(node).replace("/", ".")
    return f"{words[-200:]}-{node.id[-8:]}"
