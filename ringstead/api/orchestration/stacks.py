"""Stacks: lists, changes, actions, outputs and the documents that they were made from."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response, time_z
from ringstead.api.core.cloud import listed_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import require_delegation
from ringstead.api.orchestration.bodies import SETTINGS, UPDATE_SETTINGS, source_of, stack_body, tags_of
from ringstead.api.orchestration.paths import STACK, api_url, find_stack, links, stack_url
from ringstead.api.orchestration.queries import PAGING, after_marker, limited, matching, sorted_by
from ringstead_common.loop_turns import in_turns
from scheduler.answers.stacks import StackDetails, StackOutput, StackSummary
from scheduler.errors import ServiceError
from scheduler.requests import stacks
from scheduler.requests.base import Request
from scheduler.stacks.hot.sizes import LEFT_OUT, Room, Size, size_of

HIDDEN_TAG: Final = "hidden"
_ACTIONS: Final[dict[str, Callable[[str, str], Request[StackSummary]]]] = {
    "check": stacks.CheckStack,
    "suspend": stacks.SuspendStack,
    "resume": stacks.ResumeStack,
    "cancel_update": stacks.CancelStack,
    "cancel_without_rollback": partial(stacks.CancelStack, roll_back=False),
}
_FILTERS: Final = {
    "id": "id",
    "name": "name",
    "stack_name": "name",
    "action": "action",
    "status": "status state",
    "stack_status": "status state",
    "tenant": "project",
    "username": "user",
    "owner_id": "parent_id",
}
_TAG_FILTERS: Final[dict[str, Callable[[set[str], set[str]], bool]]] = {
    "tags": lambda wanted, tags: wanted <= tags,
    "tags_any": lambda wanted, tags: bool(wanted & tags),
    "not_tags": lambda wanted, tags: not wanted <= tags,
    "not_tags_any": lambda wanted, tags: not wanted & tags,
}
_SORT_KEYS: Final = {
    "creation_time": "created_s",
    "created_at": "created_s",
    "updated_time": "updated_s",
    "updated_at": "updated_s",
    "stack_name": "name",
    "name": "name",
    "stack_status": "state",
    "status": "state",
}
_LISTED_MAX: Final = Size(1000, 256 << 10)
"""The room for the description and the parameters of one stack in a list."""
_SWITCHES: Final = ("show_deleted", "show_nested", "show_hidden", "global_tenant", "with_count")

routes = Routes()


def _summary(call: Call, stack: StackSummary) -> Json:
    """Return a stack as Heat's lists show it."""
    times = {"creation_time": stack.created_s, "updated_time": stack.updated_s, "deletion_time": stack.deleted_s}
    return {
        "id": stack.id,
        "stack_name": stack.name,
        "description": stack.description,
        "stack_status": stack.state,
        "stack_status_reason": stack.reason,
        **{name: time_z(time_s) if time_s else None for name, time_s in times.items()},
        "stack_owner": stack.user or None,
        "stack_user_project_id": stack.project,
        "parent": stack.parent_id or None,
        "tags": stack.tags,
        "links": links(self=stack_url(call, stack.name, stack.id)),
    }


def shown_stack(call: Call, details: StackDetails) -> Json:
    """Return a stack as Heat shows it in detail, with its parameters but without its outputs."""
    stack = details.stack
    description = stack.description or "No description"
    return _summary(call, stack) | {
        "description": description,
        "template_description": description,
        "parameters": details.parameters,
        "disable_rollback": not stack.rolls_back,
        "timeout_mins": math.ceil(stack.timeout_s / 60) or None,
        "capabilities": [],
        "notification_topics": [],
    }


def _output_heading(output: StackOutput) -> Json:
    """Return an output's key and description, without its value."""
    return {"output_key": output.key, "description": output.description or "No description given"}


def _output(output: StackOutput) -> Json:
    """Return an output as Heat shows it: key, description, value, and its error if it has one."""
    error = {"output_error": output.error} if output.error else {}
    return _output_heading(output) | {"output_value": output.value, **error}


async def _listed(call: Call) -> tuple[list[StackSummary], Json]:
    """Return the page of stacks that the query asks for, and the answer's other fields: `count` and `links`."""
    # openstacksdk writes the tag filters with hyphens.
    query = Fields({name.replace("-", "_"): value for name, value in call.query.values.items()})
    query.only(*_FILTERS, *_TAG_FILTERS, *_SWITCHES, *PAGING)
    project = "" if call.admin and "tenant" in query else listed_project(call, "global_tenant")
    with_nested = query.flag("show_nested", False) or "owner_id" in query
    request = stacks.ListStacks(project, with_nested, query.flag("show_deleted", False))
    found = matching(call, await call.ask(request), _FILTERS)
    if not query.flag("show_hidden", False):
        found = [each for each in found if HIDDEN_TAG not in each.tags]
    for name, holds in _TAG_FILTERS.items():
        wanted = set(tags_of(query, name))
        if wanted:
            found = [each for each in found if holds(wanted, set(each.tags))]
    ordered = sorted_by(call, found, _SORT_KEYS)
    page, next_url = limited(call, after_marker(call, ordered))
    rest: Json = {}
    if query.flag("with_count", False):
        rest["count"] = len(found)
    if next_url:
        rest["links"] = links(next=next_url)
    return page, rest


@routes.get("/stacks", Rule.READER)
async def list_stacks(call: Call) -> Json:
    page, rest = await _listed(call)
    shown = []
    async for stack in in_turns(page):
        summary = _summary(call, stack)
        if call.admin:
            summary["project"] = stack.project
        shown.append(summary)
    return {"stacks": shown, **rest}


@routes.get("/stacks/detail", Rule.READER)
async def list_details(call: Call) -> Json:
    """List the stacks with their parameters."""
    page, rest = await _listed(call)
    room = Room()
    return {"stacks": [shown_stack(call, await _listed_details(call, each, room)) for each in page], **rest}


async def _listed_details(call: Call, stack: StackSummary, room: Room) -> StackDetails:
    """Return a stack's details for a list, and take their size from `room`.

    A stack that can't be read or is too large appears without parameters, and takes nothing from the others.
    """
    try:
        details = await _details(call, stack, resolve=False)
    except ServiceError:
        return StackDetails(stack)
    size = size_of([details.stack.description, details.parameters])
    if size.exceeds(_LISTED_MAX) or not room.takes(size):
        return StackDetails(stack, LEFT_OUT)
    return details


async def _details(call: Call, stack: StackSummary, *, resolve: bool, output: str = "") -> StackDetails:
    """Ask for a stack's parameters and outputs. With `resolve` the outputs get their values: all, or only `output`."""
    return await call.ask(stacks.ShowStack(stack.id, stack.project, resolve, output))


@routes.get(STACK, Rule.READER)
async def show_stack(call: Call) -> Json:
    resolve = call.query.flag("resolve_outputs", True)
    details = await _details(call, await find_stack(call), resolve=resolve)
    shown = shown_stack(call, details)
    if resolve:
        shown["outputs"] = [_output(each) for each in details.outputs]
    return {"stack": shown}


async def wanted_stack(call: Call) -> stacks.CreateStack:
    """Read the body, and return the request that would create its stack."""
    body = await stack_body(call, *SETTINGS)
    return stacks.CreateStack(
        body.text("stack_name"),
        call.project,
        source_of(body),
        tags=tags_of(body),
        timeout_s=body.integer("timeout_mins", 0) * 60,
        rolls_back=not body.flag("disable_rollback", True),
        api_url=api_url(call),
    )


@routes.post("/stacks", Rule.MEMBER, 201)
async def create_stack(call: Call) -> Response:
    """Begin to create the stack that the body describes, and answer with its id and URL.

    A stack outlives the token and can create keys, so it needs the right to delegate, as Heat's trust does.
    """
    await require_delegation(call, call.project, call.user.role_ids)
    stack = await call.ask(await wanted_stack(call))
    url = stack_url(call, stack.name, stack.id)
    return json_response({"stack": {"id": stack.id, "links": links(self=url)}}, 201, {"location": url})


async def wanted_update(call: Call, stack: StackSummary) -> stacks.UpdateStack:
    """Read the body, and return the request that would update this stack.

    PATCH keeps what its body leaves out. As in Heat, a name or ID in the body has no effect.
    """
    body = await stack_body(call, *UPDATE_SETTINGS)
    patch = call.request.method == "PATCH"
    given = {name for name, value in body.values.items() if value is not None}
    return stacks.UpdateStack(
        stack.id,
        stack.project,
        source_of(body),
        patch=patch,
        clear_parameters=body.texts("clear_parameters"),
        converge=body.flag("converge", False),
        tags=tags_of(body) if "tags" in given or not patch else None,
        timeout_s=body.integer("timeout_mins") * 60 if "timeout_mins" in given else None,
        rolls_back=not body.flag("disable_rollback") if "disable_rollback" in given else None,
        api_url=api_url(call),
    )


@routes.put(STACK, Rule.MEMBER, 202)
@routes.patch(STACK, Rule.MEMBER, 202)
async def update_stack(call: Call) -> None:
    await require_delegation(call, call.project, call.user.role_ids)
    stack = await find_stack(call)
    await call.ask(await wanted_update(call, stack))


@routes.delete(STACK, Rule.MEMBER, 204)
async def delete_stack(call: Call) -> None:
    stack = await find_stack(call)
    await call.ask(stacks.DeleteStack(stack.id, stack.project))


@routes.post(f"{STACK}/actions", Rule.MEMBER)
async def act(call: Call) -> None:
    """Begin the one action that the body names: a check, a suspension, a resumption or a cancel."""
    stack = await find_stack(call)
    body = await call.body()
    names = list(body.values)
    if len(names) != 1 or names[0] not in _ACTIONS:
        raise ApiError(400, f"the body must have exactly one of {', '.join(_ACTIONS)}")
    await call.ask(_ACTIONS[names[0]](stack.id, stack.project))


@routes.get(f"{STACK}/outputs", Rule.READER)
async def list_outputs(call: Call) -> Json:
    """List the keys and descriptions of a stack's outputs, without their values."""
    details = await _details(call, await find_stack(call), resolve=False)
    return {"outputs": [_output_heading(each) for each in details.outputs]}


@routes.get(f"{STACK}/outputs/{{output:path}}", Rule.READER)
async def show_output(call: Call) -> Json:
    stack = await find_stack(call)
    key = call.path("output")
    details = await _details(call, stack, resolve=True, output=key)
    for output in details.outputs:
        if output.key == key:
            return {"output": _output(output)}
    raise ApiError(404, f"stack {stack.name} has no output {key!r}", "NotFound")


@routes.get(f"{STACK}/template", Rule.MEMBER)
@routes.get(f"{STACK}/environment", Rule.MEMBER)
@routes.get(f"{STACK}/files", Rule.MEMBER)
async def show_document(call: Call) -> Json:
    """Show a stack's template, environment or files, as the last segment of the path says."""
    stack = await find_stack(call)
    documents = await call.ask(stacks.ShowStackDocuments(stack.id, stack.project))
    name = call.request.scope["path"].rpartition("/")[2].strip()
    return dict(getattr(documents, name))
