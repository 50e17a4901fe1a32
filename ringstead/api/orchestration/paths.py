"""The URLs of stacks. `/stacks/NAME/ID` is a stack's own, and `/stacks/NAME` or `/stacks/ID` redirects there.

Invariant: a name is looked for only in the caller's project. Administrators find an ID in any.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, read_body
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.orchestration.bodies import BODY_BYTES_MAX
from scheduler.answers.stacks import StackSummary
from scheduler.requests.stacks import FindStack

STACK: Final = "/stacks/{stack_name}/{stack}"
RESOURCE: Final = STACK + "/resources/{resource_name}"
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_REDIRECTED: Final = {
    "GET": ("", "/resources", "/events", "/template", "/environment", "/files", "/outputs"),
    "POST": ("/actions",),
    "PUT": ("", "/preview"),
    "PATCH": ("", "/preview"),
    "DELETE": ("",),
}

routes = Routes()


def api_url(call: Call) -> str:
    return f"{call.url}/orchestration"


def stack_url(call: Call, name: str, stack_id: str, *below: str) -> str:
    """Return a stack's own URL in the caller's project, followed by the path segments in `below`."""
    segments = (call.project, "stacks", name, stack_id, *below)
    path = "/".join(quote(each, "") for each in segments)
    return f"{api_url(call)}/v1/{path}"


def links(**urls: str) -> list[Json]:
    """Return the `links` of an answer, with one for each URL that is not empty. The keywords are the relations."""
    return [{"rel": relation, "href": url} for relation, url in urls.items() if url]


async def find_stack(call: Call) -> StackSummary:
    """Return the stack that the path names. Raises ServiceError and ApiError."""
    key = call.path("stack")
    is_id = bool(_UUID.fullmatch(key))
    stack = await call.ask(FindStack(key, searched_project(call) if is_id else call.project))
    needs_id = "stack_name" in call.request.path_params or stack.project != call.project
    if needs_id and stack.id != key:
        raise ApiError(404, f"there is no stack with the ID {key!r}", "EntityNotFound")
    return stack


def _add_redirect(method: str, suffix: str) -> None:
    """Add the route that redirects `/stacks/NAME_OR_ID` with this suffix to the stack's own URL."""

    @routes.add(method, "/stacks/{stack}" + suffix, Rule.READER if method == "GET" else Rule.MEMBER, 302)
    async def redirect(call: Call) -> Response:
        stack = await find_stack(call)
        if method != "GET":
            await read_body(call.request, BODY_BYTES_MAX)  # a client sends all of it before it reads the answer
        location = stack_url(call, stack.name, stack.id) + suffix
        query = str(call.request.query_params)
        if query:
            location += f"?{query}"
        return Response(None, 302, {"location": location})


for _method, _suffixes in _REDIRECTED.items():
    for _suffix in _suffixes:
        _add_redirect(_method, _suffix)
