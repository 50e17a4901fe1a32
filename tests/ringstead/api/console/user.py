"""The console of a real cluster, used without a browser and without trio."""

from __future__ import annotations

import base64
import html
import re
import ssl
import zlib
from html.parser import HTMLParser
from urllib.parse import urlencode

import httpx

from tests.support.waiting import until


def wait_until(condition, what: str):
    """The first true value of the condition."""
    found = []
    until(lambda: found.append(condition()) or found[-1], lambda: f"waited in vain for {what}")
    return found[-1]


class FormDefaults(HTMLParser):
    """What a browser would send for a form as it opens."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.values: dict[str, list[str]] = {}
        self._name = self._tag = ""
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list) -> None:
        given, self._tag = dict(attrs), tag
        self._name = given.get("name", self._name)
        values = self.values.setdefault(self._name, [])
        if tag == "input" and (given["type"] != "checkbox" or "checked" in given):
            values.append(given.get("value", "on"))
        elif tag == "option" and (not values or "selected" in given):
            values[:] = [given["value"]]

    def handle_data(self, data: str) -> None:
        if self._tag == "textarea":
            self.values[self._name].append(data)


class Console:
    """A signed-in user. Queries are given as a mapping, form fields as keywords."""

    def __init__(self, cluster, user: str, password: str, trust: ssl.SSLContext | bool = True) -> None:
        headers = {"X-CSRF-Token": "none", "Origin": cluster.api_url}
        self.client = httpx.Client(
            base_url=f"{cluster.api_url}/console", headers=headers, timeout=300, trust_env=False, verify=trust
        )
        self.do("/session", {}, user=user, password=password)
        self.client.headers["X-CSRF-Token"] = re.search(r'csrf-token" content="(\w+)', self.page("/account", {}))[1]

    def get(self, path: str, query: dict) -> httpx.Response:
        return self.client.get(path, params=query, follow_redirects=True)

    def page(self, path: str, query: dict) -> str:
        answer = self.get(path, query)
        assert answer.status_code == 200, answer.text
        return answer.text

    def post(self, path: str, query: dict, /, **form) -> httpx.Response:
        return self.client.post(f"{path}?{urlencode(query)}", data=form)

    def do(self, path: str, query: dict, /, **form) -> dict:
        if not path.endswith(("/sign", "/preview")):
            self.page(path, query)  # its form
        answer = self.post(path, query, **form)
        assert answer.status_code == 200, answer.text
        return answer.json()

    def upload_url(self, query: dict, data: bytes, **more) -> str:
        crc32 = base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()
        return self.do("/buckets/upload/sign", query, crc32=crc32, **more)["url"]

    def press(self, page: str, label: str, row: str = "", /, **changes) -> dict:
        """Press a button once the page offers it, send its form with these changes, and wait until its task is done."""
        subject = f'[^>]* data-subject="{re.escape(row)}[^"]*"' if row else "[^>]*"

        def offered() -> re.Match | None:
            return re.search(
                f'data-action="/console([^"]+)"{subject}>{label}<', self.client.get(page).raise_for_status().text
            )

        address = html.unescape(wait_until(offered, f"{label} on {page}")[1])
        form = self.client.get(address, headers={"Accept": "application/json"}).json()
        assert "html" in form, form
        values = FormDefaults(form["html"]).values
        assert changes.keys() <= values.keys()
        done = self.client.post(address, data=values | changes).json()
        assert "error" not in done, (label, done)
        if done["task_id"] is not None:

            def ended() -> dict | None:
                task = self.post("/task", {}, id=done["task_id"]).json()
                return None if task["state"] == "open" else task

            task = wait_until(ended, label)
            assert task["state"] == "done", (label, task)
        return done
