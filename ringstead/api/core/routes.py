"""Route tables of the OpenStack APIs, and what happens around every handler.

Problem: hundreds of routes need the same token check, microversion, request ID and error format. A route that forgets its
authorization looks like all others.

Idea: a route can't be declared without a `Rule`, the lowest role that may call it. The rule is checked before the body is
read. The cloud service then decides about the thing that is named. The tables are data, so tests walk all of them.

Rejected: Starlette's `requires` decorator, which can be left out.

Invariant: a handler runs only after its rule has passed and its microversion is one that the API offers.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from functools import partialmethod
from typing import Final, TypeVar

import structlog
from starlette import routing
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from proxy.audit.log import AuditEntry
from proxy.identity.profiles import DEFAULT_PROJECT, ProjectRole
from proxy.identity.scopes import in_role
from proxy.identity.users import NotForProject, User
from ringstead.api.core.backend import Backend
from ringstead.api.core.call import Call, Json, Version, json_response
from ringstead.api.core.errors import ApiError, api_error, error_body
from ringstead.api.core.rights import is_admin, is_member, is_reader
from ringstead.api.core.router import IndexedRouter

log = structlog.get_logger("ringstead.api")

Handler = Callable[[Call], Awaitable[Json | Response | None]]
"""Returns a JSON body, None for no body, or the whole response."""
H = TypeVar("H", bound=Handler)
_METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")
_REQUEST_ID: Final = re.compile(r"req-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_VERSION: Final = re.compile(r"([1-9][0-9]{0,3})\.(0|[1-9][0-9]{0,3})")


class Rule(Enum):
    PUBLIC = "public"
    """Anybody: version documents, login, and URLs that end in a `{url_secret}`."""
    USER = "user"
    """Any valid token, also one without a project. The handler shows and changes only what is the user's own."""
    READER = "reader"
    MEMBER = "member"
    ADMIN = "admin"

    def admits(self, user: User) -> bool:
        """Whether the user has this role or a higher one."""
        return self not in _ROLES or _ROLES[self](user)


_ROLES: Final = {Rule.READER: is_reader, Rule.MEMBER: is_member, Rule.ADMIN: is_admin}


@dataclass(frozen=True, slots=True)
class Route:
    """One method and path. Below the microversion `since` and above `until` it does not exist."""

    method: str
    path: str
    rule: Rule
    handler: Handler
    status: int
    since: Version
    changes: bool = False
    """Marks a GET that changes something: it is audited, and HEAD does not run it."""
    until: Version | None = None


class Routes:
    """The routes of one module, each below every one of `prefixes`: `@routes.get("/servers/{server}", Rule.READER)`."""

    def __init__(self, *prefixes: str, until: Version | None = None) -> None:
        self._until = until
        self._prefixes = prefixes or ("",)
        self.all: list[Route] = []

    def add(
        self, method: str, path: str, rule: Rule, status: int = 200, *, since: Version = (0, 0), changes: bool = False
    ) -> Callable[[H], H]:
        """A decorator that enters its handler. `status` is that of success."""

        def enter(handler: H) -> H:
            self.all += [
                Route(method, prefix + path, rule, handler, status, since, changes, self._until)
                for prefix in self._prefixes
            ]
            return handler

        return enter

    get = partialmethod(add, "GET")
    post = partialmethod(add, "POST")
    put = partialmethod(add, "PUT")
    patch = partialmethod(add, "PATCH")
    delete = partialmethod(add, "DELETE")


@dataclass(frozen=True)
class Api:
    """One service, at /NAME. `versions` are its lowest and highest microversion, if it has any."""

    name: str
    tables: Sequence[Routes]
    error_body: Callable[[ApiError], Json] = error_body
    versions: tuple[Version, Version] | None = None
    quota_status: int = 403
    old_prefix: tuple[str, str] | None = None
    """An older version's prefix, and the one whose routes it repeats. Each request to it gets the lowest microversion."""
    old_header: str = ""
    """What preceded `OpenStack-API-Version`, up to its last word: `X-OpenStack-Nova-API`."""
    states_range: bool = False
    """Every answer names the lowest and the highest microversion, and public routes have one too, as in Ironic."""
    trailing_slash: bool = False
    """Every path may also end in a slash, as in Keystone."""

    @property
    def routes(self) -> list[Route]:
        """All of them. Fixed words go before parameters, so /servers/detail is no server's name."""
        found = [route for table in self.tables for route in table.all]
        return sorted(found, key=lambda route: [word.startswith("{") for word in route.path.split("/")])

    def mounted(self, backend: Backend) -> Iterator[routing.BaseRoute]:
        """The routes for Starlette's router. Unknown paths and methods get this API's error format too."""
        by_path: dict[str, dict[str, Route]] = {}
        for route in self.routes:
            by_path.setdefault(route.path or "/", {})[route.method] = route

        def endpoint(path: str, routes: Mapping[str, Route], *, is_old: bool = False) -> routing.Route:
            async def answer(request: Request) -> Response:
                if is_old:
                    request.scope["headers"] = [
                        h for h in request.scope["headers"] if not h[0].endswith(b"api-version")
                    ]
                return await self._answer(Call(request, backend, f"req-{uuid.uuid4()}"), routes)

            return routing.Route(path, answer, methods=_METHODS)

        yield endpoint(f"/{self.name}", by_path.get("/", {}))
        inner = [endpoint(path, routes) for path, routes in by_path.items()]
        if self.trailing_slash:
            inner += [endpoint(f"{path}/", routes) for path, routes in by_path.items() if not path.endswith("/")]
        if self.old_prefix:
            old, new = self.old_prefix
            repeated = {old + path.removeprefix(new): path for path in by_path if path.startswith(f"{new}/")}
            inner += [
                endpoint(path, by_path[own], is_old=True) for path, own in repeated.items() if path not in by_path
            ]
        yield routing.Mount(f"/{self.name}", IndexedRouter([*inner, endpoint("/{unknown:path}", {})]))

    async def _answer(self, call: Call, routes: Mapping[str, Route]) -> Response:
        if secret := call.request.path_params.get("url_secret"):  # logs and messages quote the path
            call.request.scope["path"] = call.request.scope["path"].removesuffix(secret) + "..."
        try:
            response = await self._handle(call, routes)
        except Exception as error:
            refusal = refusal_for(call, error, self.quota_status)
            response = json_response(self.error_body(refusal), refusal.status, refusal.headers)
        method = call.request.method
        changes = method not in ("GET", "HEAD", "OPTIONS") or (method in routes and routes[method].changes)
        if call.authenticated is not None and changes:
            await call.backend.audit.record(audit_entry(call, f"{self.name} API", response.status_code))
        ours = {key.encode(): text.encode("latin-1") for key, text in self._headers(call, response.status_code).items()}
        response.raw_headers[:] = [line for line in response.raw_headers if line[0] not in ours] + [*ours.items()]
        return response

    def _headers(self, call: Call, status: int) -> dict[str, str]:
        """Nova and Cinder also send the headers that they had before OpenStack agreed on common ones."""
        headers, old = {"x-openstack-request-id": call.request_id}, self.old_header.lower()
        if self.name in ("compute", "volume"):
            headers["x-compute-request-id"] = call.request_id
        if status == 401:
            headers["www-authenticate"] = f'Keystone uri="{call.url}/identity"'
        if call.version != (0, 0):
            headers |= {"openstack-api-version": f"{self.name} {dotted(call.version)}", "vary": "OpenStack-API-Version"}
            if old:
                headers[f"{old}-version"] = dotted(call.version)
                headers["vary"] += f", {self.old_header}-Version"
        if self.states_range and self.versions:
            headers[f"{old}-minimum-version"], headers[f"{old}-maximum-version"] = map(dotted, self.versions)
        return headers

    async def _handle(self, call: Call, routes: Mapping[str, Route]) -> Response:
        request = call.request
        route = routes.get(request.method) or (routes.get("GET") if request.method == "HEAD" else None)
        if route is None or (route.changes and request.method == "HEAD"):
            message = f"{request.method} {request.url.path} is not supported"
            raise ApiError(405, message, headers={"allow": ", ".join(routes)}) if routes else ApiError(404, message)
        if route.rule is not Rule.PUBLIC:
            if token := request.headers.get("x-auth-token"):
                reads_identity = self.name == "identity" and route.method == "GET"
                call.authenticated = await _bearer(call.backend, token, route.rule, reads_identity)
            if not route.rule.admits(call.user):
                raise ApiError(
                    403, f"this request needs the role {route.rule.value}, which {call.user.name} lacks here"
                )
        if route.rule is not Rule.PUBLIC or self.states_range:
            call.version = self._version(request.headers)
        if call.version < route.since:
            raise ApiError(404, f"this request needs microversion {dotted(route.since)} or later")
        if route.until and call.version > route.until:
            raise ApiError(404, f"this request was removed after microversion {dotted(route.until)}")
        answer = await route.handler(call)
        if isinstance(answer, Response):
            return answer
        return Response(status_code=route.status) if answer is None else json_response(answer, route.status)

    def _version(self, headers: Mapping[str, str]) -> Version:
        """Return the microversion that the headers ask for.

        As in the API SIG's specification, none means the lowest, and one that is not offered is a 406.
        """
        if self.versions is None:
            return (0, 0)
        lowest, highest = self.versions
        asked = headers.get(f"{self.old_header.lower()}-version", "") if self.old_header else ""
        for entry in headers.get("openstack-api-version", "").lower().split(","):
            service, _, number = entry.strip().partition(" ")
            asked = number.strip() if service == self.name else asked
        if asked in ("", "latest"):
            return highest if asked else lowest
        if not (match := _VERSION.fullmatch(asked)):
            raise ApiError(400, f"{asked!r} is not a microversion; write it like {dotted(lowest)}")
        version = (int(match[1]), int(match[2]))
        if not lowest <= version <= highest:
            offered = f"Minimum is {dotted(lowest)} and maximum is {dotted(highest)}."
            raise ApiError(406, f"Version {asked} is not supported by the API. {offered}")
        return version


async def _bearer(backend: Backend, token: str, rule: Rule, reads_identity: bool = False) -> User:
    """Whose token it is. One without a project passes only `Rule.USER`, as a user without project or role.

    The system's admin has a project. The system's reader reads all of Identity, as an administrator would.
    """
    try:
        return await backend.identity.by_token(token)
    except NotForProject:
        login = await backend.identity.login(token)
        if rule is not Rule.USER and not login.token.system:
            raise
    if reads_identity and ProjectRole.READER in login.system_roles:
        return in_role(login.record.user, DEFAULT_PROJECT, ProjectRole.ADMIN)
    return replace(login.record.user, project="", admin=False)


def refusal_for(call: Call, error: Exception, quota_status: int = 403) -> ApiError:
    """What to answer for a failure. It is logged with the request's ID, a defect with its traceback."""
    if isinstance(error, ClientDisconnect):
        return ApiError(400, "the connection was closed before the body ended")
    where = {"request_id": call.request_id, "method": call.request.method, "path": call.request.scope["path"]}
    if _REQUEST_ID.fullmatch(sent := call.request.headers.get("x-openstack-request-id", "")):
        where["global_request_id"] = sent
    refusal = api_error(error, quota_status)
    if refusal is None:
        log.error("a request failed", exc_info=error, **where)
        return ApiError(500, f"internal error; the service's log has the cause under {call.request_id}")
    if refusal.status != 404:  # clients try every name as an ID first
        log.info("a request was refused", status=refusal.status, reason=str(refusal), **where)
    return refusal


def dotted(version: Version) -> str:
    """The version as text, such as 2.1."""
    return f"{version[0]}.{version[1]}"


def audit_entry(call: Call, api: str, status: int) -> AuditEntry:
    request = call.request
    return AuditEntry(
        time_s=call.backend.clock(),
        user=call.user.full_name,
        project=call.project,
        client=request.client.host if request.client else "",
        action=f"{api} {request.method}",
        target=request.url.path,
        status=status,
        message=call.request_id,
    )
