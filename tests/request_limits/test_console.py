"""Each route of the console, with each of its fields as large as a form or a query can be.

The pages of a project that has one of everything give the addresses, and their forms the valid values. The fields are
those of the form, and those that the handler reads. Routes that no page offers are sent without values.
"""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx
import pytest

from ringstead.api.console.app import ROUTES
from ringstead.api.console.frame.inputs import FIELDS_MAX, TEXT_CHARS_MAX, Inputs
from ringstead.api.console.frame.routes import Route
from tests.request_limits import largest
from tests.request_limits.stopwatch import Stopwatch
from tests.request_limits.variants import QUERY_BYTES, ROOM_BYTES, nothing_stored
from tests.ringstead.api.console.user import FormDefaults
from tests.ringstead.api.console.visitor import Visitor, new_visitor
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_authorization import furnish
from tests.support.balancers import allow_balancers
from tests.support.sizes import FULL_SIZE

BY_PATH = {f"/console{route.path}": route for route in ROUTES}
WHOLE = ("template", "environment", "parts")
"""The fields that may be as large as the body."""


async def offered_addresses(visitor: Visitor) -> dict[str, str]:
    """The query with which each path is first offered, from the menu onwards."""
    found = {path: "" for path, route in BY_PATH.items() if route.menu}
    waiting = list(found)
    while waiting:
        path = waiting.pop()
        page = (await visitor.client.get(f"{path}?{found[path]}")).text
        for address in map(urlsplit, map(html.unescape, re.findall(r'="(/console/[^"]*)"', page))):
            if address.path in BY_PATH and address.path not in found:
                found[address.path] = address.query
                waiting += [address.path] if BY_PATH[address.path].kind == "page" else []
    return found


@contextmanager
def noted_names() -> Iterator[dict[str, None]]:
    """The names that handlers ask for during the block."""
    names, read = {}, Inputs.all
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Inputs, "all", lambda inputs, name: names.setdefault(name) or read(inputs, name))
        yield names


def large_fields(name: str, size_bytes: int) -> Iterator[tuple[str, str]]:
    """A field in its encoded form: as long texts, as lines, and repeated."""
    key = quote(name)
    for text in largest.texts(size_bytes):
        yield "as text", f"{key}={text if text.isalnum() else quote(text)[:size_bytes]}"
    items = encoded_items(largest.form_of(name))
    separator = "%0A" if size_bytes == QUERY_BYTES else "\n"  # a body may have it plain, which is quicker to decode
    yield "as lines", f"{key}=" + separator.join(items)[:size_bytes].rpartition(separator)[0]
    yield "as letters", f"{key}=" + f"a{separator}" * (size_bytes // (1 + len(separator)))
    yield "repeated", "&".join(f"{key}={each}" for each in items[: FIELDS_MAX - 100])[:size_bytes].rpartition("&")[0]


@cache
def encoded_items(form: str) -> list[str]:
    return [form.format(number, *number.to_bytes(3)) for number in range(ROOM_BYTES // 7)]


async def try_route(visitor: Visitor, stopwatch: Stopwatch, route: Route, query: str, tried: set[object]) -> None:
    path, in_query = f"/console{route.path}", route.kind == "page" or route.takes_file
    headers = {"X-CSRF-Token": visitor.token, "Accept": "text/html"}
    values = dict(parse_qsl(query))
    if route.kind == "action":
        form = await visitor.client.get(f"{path}?{query}", headers={"Accept": "application/json"})
        defaults = FormDefaults(form.json().get("html", "")).values
        values = {name: each[0] or "new" for name, each in defaults.items() if name and each} | values

    async def send(case: str, left_out: str = "", field: str = "") -> None:
        content = "&".join((urlencode({name: each for name, each in values.items() if name != left_out}), field))
        url, body = (f"{path}?{content}", b"") if in_query else (path, content.encode())
        cookies = httpx.Cookies(visitor.client.cookies)
        with stopwatch.case(f"{route.path} {case}") as cost:
            method = "GET" if route.kind == "page" else "POST"
            answer = await visitor.client.request(method, url, content=body, headers=headers)
            cost.outcome = f"{answer.status_code} {answer.content[:200] * (method == 'POST')}"
        visitor.client.cookies = cookies
        assert answer.status_code != 401, cost

    with noted_names() as names:
        await send("as it is")
    for name in dict.fromkeys((*values, *names)):
        if (key := (route.path if FULL_SIZE else in_query, name)) not in tried:
            tried.add(key)
            sizes = (TEXT_CHARS_MAX, ROOM_BYTES) if FULL_SIZE or name in WHOLE else (TEXT_CHARS_MAX,)
            for size_bytes in (QUERY_BYTES,) if in_query else sizes:
                for kind, field in large_fields(name, size_bytes):
                    await send(f"{name} of {size_bytes:,} {kind}", name, field)


@pytest.mark.slow
async def test_no_field_of_any_route_holds_the_loop(tmp_path, monkeypatch, stopwatch):
    """An administrator sends them, who may use every route. The usual size tries each name of a field once."""
    allow_balancers(monkeypatch)
    async with served_api(tmp_path) as api:
        member = await api.user("red", "member")
        member.headers["OpenStack-API-Version"] = "compute latest, volume latest"
        await furnish(api, member)
        visitor = await new_visitor(api, "red", "root", admin=True)
        await visitor.do("/buckets/create", name="photos")
        queries, tried = await offered_addresses(visitor), set()
        with nothing_stored():
            with stopwatch.case("escapes"):
                for text in (b"%41" * (ROOM_BYTES // 3), b"%" * ROOM_BYTES, b"%C3%A9a" * (ROOM_BYTES // 7)):
                    await visitor.client.post("/console/project", content=b"a=" + text)
            for path, route in sorted(BY_PATH.items(), key=lambda each: each[1].danger):  # a bucket can be deleted
                await try_route(visitor, stopwatch, route, queries.get(path, ""), tried)
    stopwatch.check()
    assert len(queries) > len(ROUTES) // 2, "too few routes are reached with valid values"
