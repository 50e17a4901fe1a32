"""The Orchestration API: its version documents, errors and signal URLs, and the answers about what is not offered.

Invariant: a signal URL is the only route that changes something without a token. The cloud service checks its secret.
"""

from __future__ import annotations

from dataclasses import replace
from http import HTTPStatus
from typing import Final

from starlette.responses import Response

from proxy.version import installed_version
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import check_scope
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Api, Handler, Route, Routes, Rule
from ringstead.api.orchestration.bodies import signal_body
from ringstead.api.orchestration.paths import STACK, api_url, find_stack
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests.stacks import SignalWithSecret
from scheduler.service.service import Caller
from storage_node.http_phrases import phrase_of

NOT_OFFERED: Final = {
    "software configs are not supported outside a stack; use OS::Heat::SoftwareConfig in a template": {
        "/software_configs": "GET POST",
        "/software_configs/{rest:path}": "GET DELETE",
    },
    "software deployments are not supported; use user_data with a wait condition": {
        "/software_deployments": "GET POST",
        "/software_deployments/{rest:path}": "GET PUT DELETE",
    },
    "snapshots of stacks are not supported; back up their servers and volumes": {
        f"{STACK}/snapshots": "GET POST",
        f"{STACK}/snapshots/{{rest:path}}": "GET POST DELETE",
    },
    "abandoning a stack is not supported; give its resources `deletion_policy: Retain`, and delete it": {
        f"{STACK}/abandon": "DELETE"
    },
    "exporting a stack is not supported; read its template, environment and resources": {f"{STACK}/export": "GET"},
    "listing engines is not supported, since the controller runs stacks; see `ringstead status`": {"/services": "GET"},
}
"""By message: the methods of each path."""
_ERROR_TYPES: Final = {
    ErrorKind.INVALID: (400, "StackValidationFailed"),
    ErrorKind.NOT_FOUND: (404, "EntityNotFound"),
    ErrorKind.BUSY: (409, "ActionInProgress"),
}
"""Clients go by these names. They try again after `ActionInProgress`."""

root = Routes()
routes = Routes()


def heat_body(error: ApiError) -> Json:
    """Return the body of an error's answer, as Heat writes it."""
    status = HTTPStatus(error.status)
    title = phrase_of(status)
    kind = error.code or "HTTP" + title.replace(" ", "")
    cause = {"type": kind, "message": str(error), "traceback": None}
    return {"code": error.status, "title": title, "explanation": status.description, "error": cause}


@root.get("/v1", Rule.PUBLIC)
@root.get("/v1/", Rule.PUBLIC)
async def show_version(call: Call) -> Json:
    return {"version": {"id": "v1.0", "status": "CURRENT", "links": [{"rel": "self", "href": f"{api_url(call)}/v1/"}]}}


@root.get("/", Rule.PUBLIC, 300)
async def list_versions(call: Call) -> Json:
    return {"versions": [(await show_version(call))["version"]]}


@root.post("/signal/{resource_id}/{url_secret}", Rule.PUBLIC)
@root.put("/signal/{resource_id}/{url_secret}", Rule.PUBLIC)
async def signal_with_secret(call: Call) -> None:
    """Deliver a signal that has come to a resource's signal URL. It needs no token: the service checks the URL's secret."""
    signal = SignalWithSecret(call.path("resource_id"), call.path("url_secret"), await signal_body(call))
    await call.ask(signal, Caller("signal", admin=True))


@routes.get("/build_info", Rule.READER)
async def show_build(call: Call) -> Json:
    """Answer Heat's `build_info` with Ringstead's version, for both the API and the engine."""
    return {part: {"revision": f"ringstead {installed_version()}"} for part in ("api", "engine")}


def _refusal(message: str) -> Handler:
    """Return a handler that answers 501 with this message, or 404 if the path names a stack that does not exist."""

    async def refuse(call: Call) -> None:
        if "stack" in call.request.path_params:
            await find_stack(call)
        raise ApiError(501, message, "NotSupported")

    return refuse


def _in_project(route: Route) -> Route:
    """Return the route under `/v1/{scope}`. Its handler checks that project, and gives errors the names that Heat has."""

    async def handle(call: Call) -> Json | Response | None:
        check_scope(call)
        try:
            return await route.handler(call)
        except ServiceError as error:
            if error.kind not in _ERROR_TYPES:
                raise
            status, name = _ERROR_TYPES[error.kind]
            raise ApiError(status, str(error), name) from None

    return replace(route, path="/v1/{scope}" + route.path, handler=handle)


for _message, _paths in NOT_OFFERED.items():
    for _path, _methods in _paths.items():
        for _method in _methods.split():
            routes.add(_method, _path, Rule.READER if _method == "GET" else Rule.MEMBER, 501)(_refusal(_message))
root.all += [_in_project(route) for table in (routes, *routes_beside(__name__, Routes)) for route in table.all]

API: Final = Api("orchestration", [root], heat_body)
