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
    return "/".join(
        [api_url(call), "v1", *(quote(word, "") for word in (call.project, "stacks", name, stack_id, *below))]
    )


def links(**urls: str) -> list[Json]:
    """Those of the URLs that are not empty."""
    return [{"rel": relation, "href": url} for relation, url in urls.items() if url]


async def find_stack(call: Call) -> StackSummary:
    """The stack that the path names. Raises ServiceError and ApiError."""
    key = call.path("stack")
    is_id = bool(_UUID.fullmatch(key))
    stack = await call.ask(FindStack(key, searched_project(call) if is_id else call.project))
    if stack.id != key and ("stack_name" in call.request.path_params or stack.project != call.project):
        raise ApiError(404, f"there is no stack with the ID {key!r}", "EntityNotFound")
    return stack


def _add_redirect(method: str, suffix: str) -> None:
    @routes.add(method, "/stacks/{stack}" + suffix, Rule.READER if method == "GET" else Rule.MEMBER, 302)
    async def redirect(call: Call) -> Response:
        stack, query = await find_stack(call), str(call.request.query_params)
        if method != "GET":
            await read_body(call.request, BODY_BYTES_MAX)  # a client sends all of it before it reads the answer
        return Response(
            None, 302, {"location": stack_url(call, stack.name, stack.id) + suffix + (query and f"?{query}")}
        )


for _method, _suffixes in _REDIRECTED.items():
    for _suffix in _suffixes:
        _add_redirect(_method, _suffix)
