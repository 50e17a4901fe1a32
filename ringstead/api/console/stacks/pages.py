"""The list of stacks, and the tabs of one. `actions` changes them."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import Badge, Block, Button, Cell, Code, Facts, Link, Notice, Page, Table, Time
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.stacks.resources import resource_blocks, state_badge
from ringstead_common.loop_turns import in_turns
from scheduler.answers.stacks import StackOutput, StackSummary
from scheduler.records.applications.stacks import FAILED, IN_PROGRESS, RESUME, ROLLBACK, STATE_CHANGED, SUSPEND
from scheduler.requests.stacks import FindStack, ListStackEvents, ListStackResources, ListStacks, ShowStack
from scheduler.stacks.hot.limits import NESTING_MAX
from scheduler.stacks.hot.sizes import Room, Size, size_of
from scheduler.stacks.redaction import DESCRIPTION_CHARS_MAX

routes = Routes()

EVENTS_MAX: Final = 1000
_VALUE_MAX: Final = Size(5000, 256 << 10)
_PAGE_MAX: Final = Size(20_000, 2 << 20)
"""Indenting and escaping these values takes about 50 ms."""
_SCRIPTS: Final = ("stacks.js",)
_STYLES: Final = ("stacks.css",)
_ACTIONS: Final = tuple(f"/stacks/{verb}" for verb in ("update", "cancel", "check", "suspend", "resume", "delete"))
_TABS: Final = {"Resources": "show", "Events": "events", "Outputs": "outputs", "Parameters": "parameters"}


def _offers(stack: StackSummary, path: str) -> bool:
    """Tell whether the action at this path makes sense in the stack's state. Nested and deleted stacks have none."""
    if stack.parent_id or stack.deleted_s:
        return False
    if stack.status == IN_PROGRESS:
        verbs = ["cancel"]
    elif stack.action == SUSPEND:
        verbs = ["resume"]
    elif stack.action == RESUME and stack.status == FAILED:
        verbs = ["update", "check", "resume"]
    else:
        verbs = ["update", "check", "suspend"]
    return path.rpartition("/")[2] in (*verbs, "delete")


@routes.page("/stacks", "Stacks", cloud("stack.list"), menu=Menu("Compute", "rectangle-stack", 60))
async def all_stacks(visit: Visit) -> Page:
    """Return the page that lists the stacks."""
    table = Table(
        await visit.ask(ListStacks(things.scope(visit))),
        {
            "Name": lambda one: things.link(one, "/stacks/show"),
            **things.project_column(visit),
            "State": state_badge,
            "Description": _summary,
            "Changed": lambda one: Time(one.updated_s or one.created_s),
        },
        empty="No stacks. A stack creates a whole application from one template.",
        key=key_of,
        actions=_ACTIONS,
        offers=_offers,
    )
    blocks = await with_hint(visit, table, ListStacks, "stacks")
    buttons = things.list_buttons(visit, "/stacks/create")
    return Page("Stacks", blocks, buttons=buttons, scripts=_SCRIPTS, styles=_STYLES)


def _summary(stack: StackSummary) -> str:
    """Return the stack's description, cut to one short line."""
    return textwrap.shorten(stack.description[:1000], 160, placeholder="…")


async def _page(visit: Visit, stack: StackSummary, blocks: Sequence[Block]) -> Page:
    """Return a stack's page around the blocks of one tab: with its state, buttons, tabs, outer stacks and failure."""
    key = key_of(stack)
    state = state_badge(stack)
    crumbs = [Link("Stacks", "/stacks")]
    outer = stack
    while outer.parent_id:
        outer = await visit.ask(FindStack(outer.parent_id, stack.project))
        crumbs.insert(1, things.link(outer, "/stacks/show"))
    if stack.status == FAILED or stack.action == ROLLBACK:
        blocks = [Notice(state.text.capitalize(), state.tone, [stack.reason]), *blocks]
    return Page(
        stack.name,
        blocks,
        subtitle=(state, _summary(stack)),
        buttons=[Button(path, key) for path in _ACTIONS if _offers(stack, path)],
        crumbs=crumbs,
        tabs=[Link(title, f"/stacks/{tab}", key) for title, tab in _TABS.items()],
        scripts=_SCRIPTS,
        styles=_STYLES,
    )


@routes.page("/stacks/show", "Stack", cloud("stack.resource-list"))
async def show(visit: Visit) -> Page:
    """Return a stack's first tab: the graph and the list of its resources."""
    stack = await visit.ask(FindStack(*things.shown(visit)))
    resources = () if stack.deleted_s else await visit.ask(ListStackResources(stack.id, stack.project))
    return await _page(visit, stack, resource_blocks(stack, resources, visit.exact("box", "")))


@routes.page("/stacks/events", "Events", cloud("stack.event-list"))
async def events(visit: Visit) -> Page:
    """Return the tab with the last events of a stack and its nested stacks, newest first."""
    stack = await visit.ask(FindStack(*things.shown(visit)))
    found = await visit.ask(
        ListStackEvents(stack.id, stack.project, nested_depth=NESTING_MAX, limit=EVENTS_MAX, newest_first=True)
    )
    table = Table(
        found,
        {
            "Resource": lambda one: one.path or f"Stack {one.stack_name}",
            "State": state_badge,
            "Reason": lambda one: "" if one.reason == STATE_CHANGED else one.reason,
            "Time": lambda one: Time(one.time_s),
        },
        title=f"The last {EVENTS_MAX:,} events" if len(found) == EVENTS_MAX else "",
        empty="No events.",
        key=lambda one: {"event": one.id},
    )
    return await _page(visit, stack, [table])


def _output(output: StackOutput, room: Room) -> Cell:
    """Return the cell for an output: its error, a dash if it has no value, or its value."""
    if output.error:
        return Badge("error", "bad"), output.error
    if output.value is None:
        return "\N{EN DASH}"
    return _value(output.value, room, copy=True)


def _value(value: object, room: Room, *, copy: bool = False) -> Cell:
    """Return the cell that shows a value as text or JSON, or a hint if it is too large for the page's `room`."""
    size = size_of(value, stop_at=_VALUE_MAX)
    if size.exceeds(_VALUE_MAX) or not room.takes(size):
        return "Too large for this page. Use `ringstead stack show`."
    return Code(value if isinstance(value, str) else json.dumps(value, indent=2, ensure_ascii=False), copy=copy)


@routes.page("/stacks/outputs", "Outputs", cloud("stack.show"))
async def outputs(visit: Visit) -> Page:
    """Return the tab with a stack's outputs. They are read from the cloud, so it is live only while the stack changes."""
    details = await visit.ask(ShowStack(*things.shown(visit)))
    room = Room(_PAGE_MAX)
    cells = {each.key: _output(each, room) async for each in in_turns(details.outputs)}
    table = Table(
        details.outputs,
        {
            "Output": lambda one: one.key,
            "Value": lambda one: cells[one.key],
            "Description": lambda one: one.description[:DESCRIPTION_CHARS_MAX],
        },
        empty="No outputs.",
    )
    return replace(await _page(visit, details.stack, [table]), live=details.stack.status == IN_PROGRESS)


@routes.page("/stacks/parameters", "Parameters", cloud("stack.show"))
async def parameters(visit: Visit) -> Page:
    """Return the tab with a stack's parameters and settings."""
    details = await visit.ask(ShowStack(*things.shown(visit), resolve_outputs=False))
    stack = details.stack
    values = details.parameters
    names = sorted(name for name in values if not name.startswith("OS::"))
    room = Room(_PAGE_MAX)
    cells = {name: _value(values[name], room) for name in names}
    table = Table(names, {"Parameter": str, "Value": cells.__getitem__}, empty="No parameters.")
    facts: dict[str, Cell] = {
        "After a failure": "Roll back" if stack.rolls_back else "Keep what was done",
        "Tags": ", ".join(stack.tags),
        "User": stack.user,
        "Created": Time(stack.created_s),
        "Updated": Time(stack.updated_s),
        "ID": Code(stack.id),
    }
    return await _page(visit, stack, [table, Facts("Stack", facts)])
