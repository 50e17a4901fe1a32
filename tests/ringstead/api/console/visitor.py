"""The console without a browser: what its script would send."""

from __future__ import annotations

import html
import re
from dataclasses import dataclass

import httpx

from tests.ringstead.api.console.user import FormDefaults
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

    async def read(self, address: str) -> str:
        """The words of a page, with single spaces between them."""
        page = (await self.client.get(f"/console{address}")).raise_for_status().text
        return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page.partition("<main")[2])).split())

    async def press(self, address: str, label: str, row: str = "", /, **changes: object) -> dict:
        """Press a button of a page, or of its row of that name, and send the form with these changes. It must succeed."""
        answer = await self.attempt(address, label, row, **changes)
        assert "error" not in answer, (label, answer)
        return answer

    async def attempt(self, address: str, label: str, row: str = "", /, **changes: object) -> dict:
        """The same, but it may be refused."""
        page = (await self.client.get(f"/console{address}")).raise_for_status().text
        subject = f'[^>]* data-subject="{re.escape(row)}"' if row else "[^>]*"
        button = re.search(f'data-action="([^"]+)"{subject}>{label}<', page)
        assert button, f"{address} does not offer {label}"
        action = html.unescape(button[1])
        form = (await self.client.get(action, headers={"Accept": "application/json"})).json()
        assert "html" in form, form
        values = FormDefaults(form["html"]).values
        assert changes.keys() <= values.keys()
        return (await self.client.post(action, data=values | changes, headers={"X-CSRF-Token": self.token})).json()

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
