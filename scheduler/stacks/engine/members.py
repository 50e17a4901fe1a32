"""What a group needs to know of its members: their health and zones, and whether their templates have changed.

Invariant: only a positive finding is a fault. What can't be read is a doubt.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, Final

from ringstead_common.loop_turns import in_turns
from scheduler.errors import ServiceError
from scheduler.stacks.engine.scopes import Bound
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.schema import BadProperty
from scheduler.stacks.hot.sizes import json_digest
from scheduler.stacks.redaction import without_secrets
from scheduler.stacks.resource_type import MemberState
from scheduler.stacks.state import Ask, Node, RecordedResource, Tree

_ZONE: Final = "OS-EXT-AZ:availability_zone"
_POOL_MEMBER: Final = "OS::Octavia::PoolMember"


async def read_members(
    tree: Tree, group_id: str, ask: Ask, names: Collection[str] | None = None
) -> dict[str, MemberState]:
    """Read the state of a group's current members from the cloud, by name: those with these `names`, or all."""
    nodes = tree.children(group_id) if names is None else [tree.current(group_id, name) for name in names]
    current = (each for each in nodes if each and each.record.is_current)
    return {each.name: await _read(tree, each, ask) async for each in in_turns(current)}


async def _read(tree: Tree, member: Node, ask: Ask) -> MemberState:
    """Read one member's state from the cloud. It has the first fault, doubt and zone that any of its resources has."""
    parts = list(_parts(tree, member))
    fault = doubt = zone = ""
    async for node in in_turns(parts):
        found = await _read_part(tree, node, ask)
        prefix = "" if node is member else f"{node.name}: "
        if found.fault and not fault:
            fault = prefix + without_secrets(found.fault, node.properties, node.state.secret)
        if found.doubt and not doubt:
            doubt = prefix + found.doubt
        zone = zone or node.state.attributes.get(_ZONE, "")
    return MemberState(member.state.phase == "created", fault, doubt, zone, {each.id for each in parts})


def _parts(tree: Tree, node: Node) -> Iterator[Node]:
    """Yield the resources that count for a member's health: itself, and the current ones nested in it.

    The members of an inner scaling group don't count, since it heals itself. Nor do external resources, which a new member
    would not repair.
    """
    if not node.record.is_current or node.state.external_id:
        return
    yield node
    if not node.type.is_scaling_group:
        for child in sorted(tree.children(node.id), key=lambda each: each.name):
            yield from _parts(tree, child)


async def _read_part(tree: Tree, node: Node, ask: Ask) -> MemberState:
    """Observe one resource of a member, and return its fault or doubt, if it has one."""
    if node.state.phase != "created" or node.state.is_marked:
        return MemberState(fault=node.state.fault or "it is incomplete")
    try:
        seen = await node.type.observe(RecordedResource(tree, node, ask), node.outcome)
    except ServiceError:
        return MemberState(doubt="it can't be read")
    if seen is None:
        return MemberState(fault="it no longer exists")
    is_checked = node.record.kind == _POOL_MEMBER and node.properties["admin_state_up"]
    if is_checked and seen.attributes["operating_status"] == "OFFLINE":
        return MemberState(doubt="its load balancer has not checked it")
    return MemberState(fault=seen.fault)


def template_digest(scope: Bound, name: str) -> str:
    """Return a digest of all that decides what the members of the group `name` are, apart from the group's properties."""
    return json_digest(list(_inputs(scope, name)))


def _inputs(outer: Bound, name: str) -> Iterator[object]:
    """Yield what defines the inside of a nested stack or group, at any depth: templates, defaults, files and types."""
    sample = outer.sample(name)
    if sample is None:
        return
    scope = sample[0]
    library = outer.library
    if outer.resources[name].type is None:
        yield scope.template.resources, scope.template.conditions
        yield {key: each for key, each in scope.parameters.items() if scope.given.get(key) is None}
        for reference in sorted(_files_read(scope.template.resources)):
            with suppress(BadProperty):  # a false condition hides it
                yield library.files[library.file_key(reference, scope.template.document.name)]
    for key, each in paced(sorted(scope.resources.items())):
        yield each.type.name if each.type else None
        yield from _inputs(scope, key)


def _files_read(value: Any) -> Iterator[str]:
    """Yield the names that `get_file` reads anywhere in this part of a template."""
    pace()
    if isinstance(value, dict) and isinstance(value.get("get_file"), str):
        yield value["get_file"]
    elif isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        for each in items:
            yield from _files_read(each)
