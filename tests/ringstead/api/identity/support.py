"""Short ways to call the Identity API of a service in the test's process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.ringstead.api.support import PASSWORD, ServedApi, served_api

SYSTEM = {"system": {"all": True}}


@dataclass
class Caller:
    """Somebody with a token. `token` is the answer that issued it."""

    api: ServedApi
    http: httpx.AsyncClient
    text: str = ""
    token: Any = None

    async def send(self, request: str, body: Any = None) -> httpx.Response:
        """`request` is like "GET users"."""
        method, path = request.split(" ", 1)
        return await self.http.request(method, f"/identity/v3/{path}", json=body, headers={"x-auth-token": self.text})

    async def __call__(self, request: str, **fields: Any) -> Any:
        """What a successful answer has inside its envelope. `fields` go into the envelope that the path suggests."""
        answer = await self.send(request, _enveloped(request, fields))
        assert answer.is_success, (request, answer.text)
        return next(iter(answer.json().values())) if answer.content else None

    async def status(self, request: str, **fields: Any) -> int:
        """Only the answer's status."""
        return (await self.send(request, _enveloped(request, fields))).status_code

    @property
    def roles(self) -> set[str]:
        """Their names."""
        return {one["name"] for one in self.token["roles"]}

    async def is_valid(self) -> bool:
        """Whether the token still works."""
        return await self.status("GET auth/projects") == 200

    async def try_login(self, scope: object, method: str, proof: dict) -> httpx.Response:
        """The answer to a request for a token."""
        return await self.send(
            "POST auth/tokens", {"auth": {"identity": {"methods": [method], method: proof}, "scope": scope}}
        )

    async def login(self, name: str, scope: object = None, method: str = "password", proof: Any = None) -> Caller:
        """Another caller, by default with the password of the user `name`."""
        answer = await self.try_login(scope, method, proof or {"user": {"name": name, "password": PASSWORD}})
        assert answer.status_code == 201, answer.text
        return Caller(self.api, self.http, answer.headers["x-subject-token"], answer.json()["token"])

    async def login_status(self, name: str, scope: object = None) -> int:
        """The status of a login with the right password."""
        return (await self.try_login(scope, "password", {"user": {"name": name, "password": PASSWORD}})).status_code

    async def rescope_status(self, scope: object) -> int:
        """The status of exchanging this token for another."""
        return (await self.try_login(scope, "token", {"id": self.text})).status_code


def _enveloped(request: str, fields: dict[str, Any]) -> Any:
    plural = [word for word in request.split(" ", 1)[1].split("/") if word.endswith("s")]
    return {plural[-1][:-1]: fields} if fields else None


def project(name: str) -> dict:
    """A scope."""
    return {"project": {"name": name}}


@asynccontextmanager
async def administrator(folder: Path) -> AsyncIterator[Caller]:
    """The admin `ops:root` of a cluster that also has the members `demo:alice` and `lab:bob`."""
    async with served_api(folder, with_cloud=False) as api:
        root = await api.user("ops", "root", admin=True)
        for home, name in (("demo", "alice"), ("lab", "bob")):
            await api.backend.identity.add_user(home, name, password=PASSWORD)
        yield Caller(api, root, root.headers["x-auth-token"])
