"""A stack's resources as a graph and as a list, and the words for their states."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ringstead.api.console.frame.tables import natural
from ringstead.api.console.frame.view import Badge, Block, Cell, Custom, Link, Table, Tone
from ringstead.api.console.stacks.layout import BOX_HEIGHT, Node, lay_out
from scheduler.answers.stacks import StackResource, StackSummary
from scheduler.records.applications import stacks

_WORDS: Final = {
    stacks.CREATE: ("creating", "created"),
    stacks.UPDATE: ("updating", "updated"),
    stacks.DELETE: ("deleting", "deleted"),
    stacks.ROLLBACK: ("rolling back", "rolled back"),
    stacks.CHECK: ("checking", "checked"),
    stacks.SUSPEND: ("suspending", "suspended"),
    stacks.RESUME: ("resuming", "resumed"),
    stacks.SIGNAL: ("signalling", "signalled"),
}
_ICONS: Final[Mapping[Tone, str]] = {
    "bad": "exclamation-circle",
    "busy": "arrow-path",
    "warn": "pause-circle",
    "plain": "clock",
    "good": "check-circle",
}
"""The most urgent comes first."""
_PAGES: Final = {
    "OS::Nova::Server": "/servers/show",
    "OS::Nova::KeyPair": "/key-pairs/show",
    "OS::Cinder::Volume": "/volumes/show",
    "OS::Neutron::Net": "/networks/show",
    "OS::Neutron::Router": "/networks/routers/show",
    "OS::Neutron::SecurityGroup": "/networks/security-groups/show",
    "OS::Octavia::LoadBalancer": "/networks/load-balancers/show",
    "OS::Neutron::LBaaS::LoadBalancer": "/networks/load-balancers/show",
}
_BUCKETS: Final = ("OS::Swift::Container", "Ringstead::Bucket")
_NAMES_MAX: Final = 8
_DRAWN_DEPENDENCIES_MAX: Final = 30_000
"""Laying these out takes about 50 ms. A stack with more gets only the list."""


def state_badge(thing: StackSummary | StackResource | stacks.StackEventRecord) -> Badge:
    """Return the badge for the state of a stack, resource or event, such as `creating` or `update failed`."""
    if isinstance(thing, StackResource) and thing.hook:
        return Badge(f"held at {thing.hook}", "warn")
    if isinstance(thing, StackSummary) and thing.failed_resource:
        return Badge("a resource failed", "bad")
    if thing.status == stacks.FAILED:
        return Badge(f"{thing.action.lower()} failed", "bad")
    if isinstance(thing, StackResource) and thing.is_kept and thing.status == stacks.COMPLETE:
        return Badge("kept", "warn")
    if thing.action not in _WORDS:
        return Badge("not created")
    during, after = _WORDS[thing.action]
    if thing.status == stacks.IN_PROGRESS:
        return Badge(during, "busy")
    return Badge(after, "warn" if thing.action in (stacks.ROLLBACK, stacks.SUSPEND) else "good")


def _urgency(state: Badge) -> int:
    """Return the rank of a state by its tone. The most urgent has 0."""
    return list(_ICONS).index(state.tone)


def _link(resource: StackResource, project: str) -> Cell:
    """Return a resource's name, as a link to its own page if it has one."""
    if resource.nested_id:
        return Link(resource.name, "/stacks/show", {"name": resource.nested_id, "project": project}, "rectangle-stack")
    if not resource.physical_id:
        return resource.name
    if resource.type in _BUCKETS:
        return Link(resource.name, "/buckets/browse", {"bucket": resource.physical_id})
    path = "/alarms/show" if resource.type.endswith("Alarm") else _PAGES.get(resource.type)
    if path is None:
        return resource.name
    return Link(resource.name, path, {"name": resource.physical_id, "project": project})


class _Box(NamedTuple):
    node: Node
    name: Cell
    type: str
    state: Badge
    hint: str


def _box(node: Node, stack: StackSummary) -> _Box:
    """Return what a box of the graph shows.

    One for several resources has their most urgent state, and links to their list.
    """
    first = node.resources[0]
    states = Counter(map(state_badge, node.resources))
    worst = min(states, key=_urgency)
    kinds = {each.type for each in node.resources}
    short_type = first.type.rpartition("::")[2].rpartition("/")[2]
    kind = short_type if len(kinds) == 1 else f"{len(kinds):,} types"
    if len(node.resources) == 1:
        return _Box(node, _link(first, stack.project), kind, worst, f"{first.name} ({first.type})")
    query = {"name": stack.id, "project": stack.project, "box": first.name}
    link = Link(f"{len(node.resources):,} resources", "/stacks/show", query)
    hint = ", ".join(f"{count:,} {state.text}" for state, count in states.items())
    return _Box(node, link, kind, Badge(f"{states[worst]:,} {worst.text}", worst.tone), hint)


def resource_blocks(stack: StackSummary, resources: Sequence[StackResource], box_of: str) -> list[Block]:
    """Return the graph and the list of a stack's resources, or only a list of those that share a box with `box_of`."""
    if not resources or sum(len(each.requires) for each in resources) > _DRAWN_DEPENDENCIES_MAX:
        return [_table(stack, resources, "Resources")]
    graph = lay_out(resources)
    for node in graph.boxes:
        if any(each.name == box_of for each in node.resources):
            return [_table(stack, node.resources, f"{len(node.resources):,} of {len(resources):,} resources")]
    boxes = [_box(node, stack) for node in graph.boxes]
    picture = Custom("stack_graph.html", {"graph": graph, "boxes": boxes, "height": BOX_HEIGHT, "icons": _ICONS})
    return [picture, _table(stack, resources, "Resources")]


def _table(stack: StackSummary, resources: Sequence[StackResource], title: str) -> Block:
    """Return the table of these resources, with the failed ones first."""

    def required(resource: StackResource) -> str:
        names = ", ".join(sorted(resource.requires)[:_NAMES_MAX])
        more = len(resource.requires) - _NAMES_MAX
        return f"{names} and {more:,} more" if more > 0 else names

    return Table(
        sorted(resources, key=lambda one: (one.status != stacks.FAILED, natural(one.name))),
        {
            "Name": lambda one: _link(one, stack.project),
            "Type": lambda one: one.type,
            "State": lambda one: (state_badge(one), one.reason if one.status == stacks.FAILED or one.is_kept else ""),
            "Depends on": required,
        },
        title=title,
        empty="No resources.",
    )
