"""The events of a stack. Clients poll them with a marker, so the service cuts the page unless the query filters or sorts."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.orchestration.paths import RESOURCE, STACK, find_stack, links, stack_url
from ringstead.api.orchestration.queries import PAGING, after_marker, is_descending, limited, matching, sorted_by
from ringstead.api.orchestration.resources import find_resource
from ringstead_common.loop_turns import in_turns
from scheduler.records.applications.stacks import StackEventRecord
from scheduler.requests.stacks import ListStackEvents

_FILTERS: Final = {
    "resource_name": "resource_name",
    "resource_type": "resource_type",
    "resource_action": "action",
    "resource_status": "status",
}
_SORT_KEYS: Final = {"event_time": "id", "created_at": "id", **_FILTERS}

routes = Routes()


def _shown(call: Call, event: StackEventRecord, root_url: str = "") -> Json:
    """Return an event as Heat shows it.

    The link to the root tells python-heatclient that it need not ask each nested stack.
    """
    resource = stack_url(call, event.stack_name, event.stack_id, "resources", event.resource_name)
    stack = stack_url(call, event.stack_name, event.stack_id)
    return {
        "id": event.id,
        "event_time": time_z(event.time_s),
        "resource_name": event.resource_name,
        "logical_resource_id": event.resource_name,
        "physical_resource_id": event.physical_id,
        "resource_type": event.resource_type,
        "resource_status": f"{event.action}_{event.status}",
        "resource_status_reason": event.reason,
        "links": links(self=f"{resource}/events/{event.id}", resource=resource, stack=stack, root_stack=root_url),
    }


@routes.get(f"{STACK}/events", Rule.READER)
@routes.get(f"{RESOURCE}/events", Rule.READER)
async def list_events(call: Call) -> Json:
    """List the events of a stack or of one resource, with the query's filters, order and page."""
    stack = await find_stack(call)
    query = call.query.only(*_FILTERS, *PAGING, "nested_depth")
    name = call.path("resource_name") if "resource_name" in call.request.path_params else ""
    request = ListStackEvents(stack.id, stack.project, name, query.integer("nested_depth", 0))
    if any(each in query for each in (*_FILTERS, "sort_keys")):
        events = sorted_by(call, list(await call.ask(request)), _SORT_KEYS)
        events = matching(call, after_marker(call, events), _FILTERS)
        events, _ = limited(call, events)
    else:
        marker = query.text("marker", "")
        limit = query.integer("limit", 0)
        events = list(await call.ask(replace(request, marker=marker, limit=limit, newest_first=is_descending(call))))
    names_resource = name not in ("", stack.name)
    may_be_unknown = not (events or request.nested_depth or "marker" in query)
    if names_resource and may_be_unknown:
        await find_resource(call)  # a mistyped name is a 404
    root_url = stack_url(call, stack.name, stack.id) if request.nested_depth else ""
    return {"events": [_shown(call, each, root_url) async for each in in_turns(events)]}


@routes.get(f"{RESOURCE}/events/{{event}}", Rule.READER)
async def show_event(call: Call) -> Json:
    """Show one event of a resource. Its properties are empty, since they may be secret."""
    stack = await find_stack(call)
    name = call.path("resource_name")
    key = call.path("event")
    for event in await call.ask(ListStackEvents(stack.id, stack.project, name)):
        if event.id == key:
            return {"event": _shown(call, event) | {"resource_properties": {}}}
    raise ApiError(404, f"resource {name!r} has no event {key!r}", "EntityNotFound")
