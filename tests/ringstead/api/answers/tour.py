"""A client that holds each answer against a table, and remembers which routes it has called."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import httpx

from ringstead.api.core.routes import Api
from tests.ringstead.api.answers.shapes import NEVER, UUID, ByVersion, at, changes, differences
from tests.ringstead.api.answers.time_stamps import StampCheck
from tests.ringstead.api.support import ServedApi, served_api

JSON = "application/json"
_PARAMETER = re.compile(r"{(\w+)(?::path)?}")


@dataclass(frozen=True)
class Answer:
    """What the reference says of one route.

    body          a shape; None for no body
    headers       shapes of the headers that it must have, by their names in lower case
    first, last   the microversions that have the route. At others it answers `absent`
    media_type    of the body; any other than JSON is not looked into
    """

    status: int
    body: Any = None
    headers: Mapping[str, Any] = field(default_factory=dict)
    first: int = 0
    last: int = NEVER
    absent: int = 404
    media_type: str = JSON


@dataclass(frozen=True)
class Reference:
    """One API.

    answers    by "METHOD /path", with the path as its route has it. A third word tells apart the answers of one route, such
               as "POST /v2.1/servers/{server}/action pause". A value is an `Answer`, or `by_version` of them
    tour       calls every entry of `answers`, whatever the microversion
    error      the shape of an error's body
    same_as    for a route that repeats another under a second path: the path that `answers` has
    serve      starts the service in a folder
    one_cloud  for a costly tour: it runs at all microversions on one cloud, keeps its `ids`, and calls what is `Tour.due`
    """

    api: Api
    answers: Mapping[str, Answer | ByVersion]
    tour: Callable[[Tour], Awaitable[None]]
    error: Any = dict
    same_as: Callable[[str], str] = str
    serve: Callable[[Path], AbstractAsyncContextManager[ServedApi]] = served_api
    one_cloud: bool = False

    @cached_property
    def minors(self) -> list[int]:
        """The lowest and the highest microversion, and each at which an answer changes."""
        if self.api.versions is None:
            return [0]
        (_, lowest), (_, highest) = self.api.versions
        return sorted({lowest, highest} | {each for each in changes(dict(self.answers)) if lowest < each < highest})


@dataclass
class Tour:
    """`alice` is a member and `root` an administrator, both in the project demo. `ids` fills the parameters of paths."""

    reference: Reference
    api: ServedApi
    alice: httpx.AsyncClient
    root: httpx.AsyncClient
    minor: int
    ids: dict[str, str] = field(default_factory=dict)
    called: set[str] = field(default_factory=set)
    problems: list[str] = field(default_factory=list)
    last: httpx.Response | None = None

    def has(self, route: str) -> bool:
        """Whether the route exists at this microversion."""
        answer = at(self.minor, self.reference.answers[route])
        return answer.first <= self.minor <= answer.last

    def due(self, *routes: str) -> bool:
        """Whether the tour must call one of these: at the lowest and highest microversion, and where its answer changes."""
        minors, answers = self.reference.minors, self.reference.answers
        if not self.reference.one_cloud or self.minor in (minors[0], minors[-1]):
            return True
        return any(self.minor in changes(answers[route]) for route in routes)

    async def settle(self) -> None:
        """Until no task is open."""
        await self.api.cloud.idle()

    async def call(
        self, route: str, body: Any = None, *, admin: bool = False, client: httpx.AsyncClient | None = None, **more: Any
    ) -> Any:
        """The JSON of the answer; None without one, or if the route is absent at this microversion. `more` goes to httpx."""
        method, path, *_ = route.split()
        api, wanted = self.reference.api, at(self.minor, self.reference.answers[route])
        known = self.ids if self.has(route) else _AnyId(self.ids)
        headers = {"OpenStack-API-Version": self.version} if api.versions else {}
        self.last = response = await (client or (self.root if admin else self.alice)).request(
            method,
            f"/{api.name}" + _PARAMETER.sub(lambda match: str(known[match[1]]), path),
            json=body,
            headers=headers | more.pop("headers", {}),
            **more,
        )
        self.called.add(route)
        if not self.has(route):
            wanted = Answer(wanted.absent, self.reference.error)
        # The rest of a tour depends on this request's effect.
        assert response.is_error == (wanted.status >= 400), (route, response.status_code, response.text, self.problems)
        self.problems += [f"{route}: {line}" for line in self._differences(response, wanted, admin)]
        return response.json() if self.has(route) and response.content and wanted.media_type == JSON else None

    @property
    def version(self) -> str:
        """As the header has it."""
        api = self.reference.api
        return f"{api.name} {api.versions[0][0]}.{self.minor}"

    def _differences(self, response: httpx.Response, wanted: Answer, admin: bool) -> list[str]:
        headers = {"x-openstack-request-id": re.compile(f"req-{UUID.pattern}"), **wanted.headers}
        if self.reference.api.name in ("compute", "volume"):
            headers["x-compute-request-id"] = response.headers.get("x-openstack-request-id")
        if wanted.body is not None:
            headers["content-type"] = re.compile(re.escape(wanted.media_type) + "(; charset=utf-8)?", re.IGNORECASE)
        if "openstack-api-version" in response.headers:
            headers |= {"vary": re.compile(".*OpenStack-API-Version.*")}
        present = {name: response.headers[name] for name in headers if name in response.headers}
        found = list(differences(present, headers, self.minor, admin, "headers"))
        if response.status_code != wanted.status:
            found.append(f"the status is {response.status_code}, not {wanted.status}")
        if wanted.body is None or not response.content:
            found += differences(bool(response.content), wanted.body is not None, self.minor, admin, "having a body")
        elif wanted.media_type == JSON:
            found += differences(response.json(), wanted.body, self.minor, admin)
            found += self._stamps.problems(response.request.method, response.json())
        return found

    @cached_property
    def _stamps(self) -> StampCheck:
        return StampCheck(self.reference.api.name)


class _AnyId(dict):
    """For a route that is absent, whose resource the tour could not create."""

    def __missing__(self, key: str) -> str:
        return "00000000-0000-4000-8000-000000000000"
