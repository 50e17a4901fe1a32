"""The console without a browser: what its script would send."""

from __future__ import annotations

import re
from dataclasses import dataclass

import httpx

from tests.ringstead.api.support import PASSWORD, ServedApi


@dataclass
class Visitor:
    """Paths are below /console."""

    client: httpx.AsyncClient
    token: str = "none"

    async def get(self, path: str, /, **query: str) -> httpx.Response:
        answer = await self.client.get(f"/console{path}", params=query)
        if found := re.search(r'name="csrf-token" content="(\w+)"', answer.text):
            self.token = found[1]
        return answer

    async def post(self, path: str, /, **form: object) -> httpx.Response:
        return await self.client.post(f"/console{path}", data=form, headers={"X-CSRF-Token": self.token})

    async def do(self, path: str, /, **form: object) -> dict:
        """An action that must succeed."""
        answer = await self.post(path, **form)
        assert answer.status_code == 200, answer.text
        return answer.json()

    async def is_signed_in(self) -> bool:
        return (await self.get("/account")).status_code == 200

    async def sign_in(self, user: str, password: str = PASSWORD, **more: str) -> Visitor:
        await self.do("/session", user=user, password=password, **more)
        assert await self.is_signed_in()
        return self


async def new_visitor(api: ServedApi, project: str = "demo", name: str = "alice", **more: object) -> Visitor:
    """Signed in as a new user."""
    await api.backend.identity.add_user(project, name, password=PASSWORD, **more)
    return await Visitor(await api.client()).sign_in(f"{project}:{name}")
