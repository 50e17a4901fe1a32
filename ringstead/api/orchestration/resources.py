"""The resources of a stack, with their metadata, signals and health marks."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.orchestration.bodies import signal_body
from ringstead.api.orchestration.paths import RESOURCE, STACK, find_stack, links, stack_url
from ringstead.api.orchestration.queries import matching
from ringstead_common.loop_turns import in_turns
from scheduler.answers.stacks import StackResource
from scheduler.requests.stacks import ListStackResources, MarkStackResource, ShowStackResource, SignalStackResource

_FILTERS: Final = {
    "name": "name",
    "type": "type",
    "action": "action",
    "status": "status state",
    "physical_resource_id": "physical_id",
}

routes = Routes()


def _shown(call: Call, one: StackResource, *, detailed: bool) -> Json:
    """Return a resource as Heat shows it; if `detailed`, with its attributes."""
    shown: Json = {
        "resource_name": one.name,
        "logical_resource_id": one.name,
        "physical_resource_id": one.physical_id,
        "resource_type": one.type,
        "resource_status": one.state,
        "resource_status_reason": one.reason,
        "creation_time": time_z(one.created_s),
        "updated_time": time_z(one.updated_s or one.created_s),
        "required_by": one.required_by,
        "links": links(
            self=stack_url(call, one.stack_name, one.stack_id, "resources", one.name),
            stack=stack_url(call, one.stack_name, one.stack_id),
            nested=stack_url(call, one.nested_name, one.nested_id) if one.nested_id else "",
        ),
    }
    if one.is_kept:
        shown["ringstead:kept"] = True
    if one.parent_resource:
        shown["parent_resource"] = one.parent_resource
    if detailed:
        shown["description"] = ""
        shown["attributes"] = one.attributes or {}
    return shown


@routes.get(f"{STACK}/resources", Rule.READER)
async def list_resources(call: Call) -> Json:
    stack = await find_stack(call)
    query = call.query.only(*_FILTERS, "nested_depth", "with_detail")
    detailed = query.flag("with_detail", False)
    found = await call.ask(ListStackResources(stack.id, stack.project, query.integer("nested_depth", 0), detailed))
    wanted = matching(call, found, _FILTERS)
    return {"resources": [_shown(call, each, detailed=detailed) async for each in in_turns(wanted)]}


async def find_resource(call: Call) -> StackResource:
    """Return the resource that the path names, with its attributes and those that `with_attr` asks for."""
    stack = await find_stack(call)
    further = tuple(call.request.query_params.getlist("with_attr"))
    return await call.ask(ShowStackResource(stack.id, stack.project, call.path("resource_name"), further))


@routes.get(RESOURCE, Rule.READER)
async def show_resource(call: Call) -> Json:
    return {"resource": _shown(call, await find_resource(call), detailed=True)}


@routes.get(f"{RESOURCE}/metadata", Rule.READER)
async def show_metadata(call: Call) -> Json:
    return {"metadata": (await find_resource(call)).metadata}


@routes.patch(RESOURCE, Rule.MEMBER)
async def mark_resource(call: Call) -> None:
    """Mark a resource as unhealthy, so that the next update replaces it, or as healthy again."""
    stack = await find_stack(call)
    body = (await call.body()).only("mark_unhealthy", "resource_status_reason")
    is_unhealthy = body.flag("mark_unhealthy")
    reason = body.text("resource_status_reason", "")
    await call.ask(MarkStackResource(stack.id, stack.project, call.path("resource_name"), is_unhealthy, reason))


@routes.post(f"{RESOURCE}/signal", Rule.MEMBER)
async def signal_resource(call: Call) -> None:
    stack = await find_stack(call)
    await call.ask(SignalStackResource(stack.id, stack.project, call.path("resource_name"), await signal_body(call)))
